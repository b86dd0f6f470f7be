// Package login finds a user's credentials for a registry where Apptainer, Podman and Docker keep them.
package login

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"fermata/protocol/text"
)

// place may have credentials. Asking it can start a program, so it is asked only when those before it have failed.
type place struct {
	name string
	find func(context.Context) ([]authn.AuthConfig, error)
}

// Search goes through the credentials for one repository.
type Search struct {
	places   []place
	found    []authn.AuthConfig // in the place that was asked last, and not yet returned
	foundIn  string
	returned []authn.AuthConfig

	tried, problems []string
}

// For begins a search. Its order agrees with each tool's own: Apptainer and Podman both turn to Docker's file last.
func For(repository name.Repository, getenv func(string) string) *Search {
	w := wanted{host: canonical(repository.RegistryStr()), path: repository.RepositoryStr(), getenv: getenv}
	places := []place{w.variables("APPTAINER_"), w.variables("SINGULARITY_")}
	anonymous := place{find: func(context.Context) ([]authn.AuthConfig, error) { return []authn.AuthConfig{{}}, nil }}
	// Without a prefix, they are often meant for Docker Hub alone. Another registry gets them only if nothing else helps.
	if w.host == hub {
		return &Search{places: slices.Concat(places, []place{w.variables("")}, w.files(), []place{anonymous})}
	}
	return &Search{places: slices.Concat(places, w.files(), []place{anonymous, w.variables("")})}
}

// Next returns the next credentials, or nil when there are no more. They include authn.Anonymous, so the first call
// always has a result. A place that cannot be read is passed over.
func (s *Search) Next(ctx context.Context) authn.Authenticator {
	for len(s.found) > 0 || len(s.places) > 0 {
		if len(s.found) == 0 {
			s.ask(ctx)
			continue
		}
		next := s.found[0]
		if s.found = s.found[1:]; slices.Contains(s.returned, next) {
			continue
		}
		if s.returned = append(s.returned, next); next == (authn.AuthConfig{}) {
			return authn.Anonymous
		}
		s.tried = slices.Compact(append(s.tried, s.foundIn))
		return authn.FromConfig(next)
	}
	return nil
}

func (s *Search) ask(ctx context.Context) {
	p := s.places[0]
	found, err := p.find(ctx)
	if s.places, s.found, s.foundIn = s.places[1:], found, p.name; err != nil {
		s.problems = append(s.problems, p.name+": "+text.Clip(text.OneLine(err), 200))
	}
}

// String says where the credentials so far came from, and which places could not be read. It shows no secret.
func (s *Search) String() string {
	summary := "found no credentials"
	if len(s.tried) > 0 {
		summary = "tried the credentials in " + strings.Join(s.tried, ", ")
	}
	return text.Shown(strings.Join(append([]string{summary}, s.problems...), "; "))
}

// wanted is a repository.
type wanted struct {
	host, path string
	getenv     func(string) string
}

const hub = name.DefaultRegistry

// canonical gives Docker Hub one name.
func canonical(host string) string {
	if host = strings.ToLower(host); host == "docker.io" || host == "registry-1.docker.io" {
		return hub
	}
	return host
}

// variables are those of Apptainer, which name no registry.
func (w wanted) variables(prefix string) place {
	const user, password = "DOCKER_USERNAME", "DOCKER_PASSWORD"
	return place{prefix + user, func(context.Context) ([]authn.AuthConfig, error) {
		if w.getenv(prefix+user) == "" {
			return nil, nil
		}
		return []authn.AuthConfig{{Username: w.getenv(prefix + user), Password: cmp.Or(
			w.getenv(prefix+password), w.getenv("APPTAINER_"+password), w.getenv("SINGULARITY_"+password), w.getenv(password),
		)}}, nil
	}}
}
