package compose

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/google/go-containerregistry/pkg/name"

	"fermata/cmd/internal/container/imagestore"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const inRegistry = "docker://"

// tagOf returns the name that the image of a service has in Docker.
func tagOf(model *types.Project, s types.ServiceConfig) string {
	return cmp.Or(s.Image, strings.ToLower(model.Name+"-"+s.Name))
}

// image returns the name of an image for the specification. As for Podman, it may begin with a transport.
func (r *reading) image(s types.ServiceConfig) string {
	tag, at := tagOf(r.model, s), serviceKey(s.Name, "image")
	transport, rest, _ := strings.Cut(tag, ":")
	switch store, stored, isStored := imagestore.Parse(tag); {
	case s.Image == "" && s.Build == nil && s.Provider == nil:
		if written := r.find(at); written.Node != nil && written.Value != "" {
			r.refuse(at, "%s is empty; set the variable", written.Value)
		} else {
			r.refuse(serviceKey(s.Name), "has neither image nor build")
		}
	case s.Build != nil:
	case isStored:
		return store.Source(stored)
	case rest != "" && slices.Contains([]string{"oci", "oci-archive", "docker-archive", "sif"}, transport):
		if rest = strings.TrimPrefix(rest, "//"); !filepath.IsAbs(rest) {
			rest = typed.Join(r.model.WorkingDir, rest)
		}
		return strings.TrimPrefix(transport+":"+rest, "sif:")
	default:
		tag = strings.TrimPrefix(tag, inRegistry)
	}
	if _, err := name.ParseReference(tag); err != nil || strings.HasSuffix(tag, ":") || strings.IndexAny(tag, "-/") == 0 {
		r.refuse(at, "%q is not the name of an image", tag)
	}
	return inRegistry + tag
}

// Provide builds images, and finds those that Docker or Podman has. It gives them their names in Spec. The others
// remain for container.Resolve to pull.
func (p *Project) Provide(ctx context.Context, progress io.Writer) error {
	v := &provision{Project: p, progress: progress, built: map[string]string{}}
	for _, name := range p.model.ServiceNames() { // first, because other services may run these images, too
		if err := v.build(ctx, p.model.Services[name]); err != nil {
			return fmt.Errorf("service %s: %w", name, err)
		}
	}
	for _, g := range p.Spec.Guests {
		s := p.model.Services[g.Container.Service]
		if g.Container.Image != inRegistry+tagOf(p.model, s) {
			continue
		}
		source, err := v.find(ctx, s)
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
		g.Container.Image = source
	}
	return nil
}

// provision is the state of one Provide.
type provision struct {
	*Project
	progress  io.Writer
	built     map[string]string  // the source of each tag; empty while it is being built
	answering []imagestore.Store // nil before they are needed
}

func (v *provision) say(format string, args ...any) {
	_, _ = fmt.Fprintln(v.progress, text.Shown(fmt.Sprintf(format, args...))) // nothing depends on it
}

func (v *provision) stores(ctx context.Context) []imagestore.Store {
	if v.answering == nil {
		v.answering = []imagestore.Store{}
		for _, store := range imagestore.Installed() {
			if err := store.Check(ctx); err != nil {
				v.say("warning: the images of %s are not used: %s", store, text.OneLine(err))
			} else {
				v.answering = append(v.answering, store)
			}
		}
	}
	return v.answering
}

// pullsAlways also holds for policies such as daily, because asking the registry costs little if the image is cached.
func pullsAlways(s types.ServiceConfig) bool {
	policy, _, _ := s.GetPullPolicy() // the schema has checked it
	return s.Image != "" && (policy == types.PullPolicyAlways || policy == types.PullPolicyRefresh)
}

func (v *provision) find(ctx context.Context, s types.ServiceConfig) (source string, _ error) {
	tag := tagOf(v.model, s)
	if v.built[tag] != "" || pullsAlways(s) {
		return cmp.Or(v.built[tag], inRegistry+tag), nil
	}
	for _, store := range v.stores(ctx) {
		if _, err := store.ID(ctx, tag); fault.ClassOf(err) != fault.NotFound {
			return store.Source(tag), err
		}
	}
	switch {
	case s.Image == "":
		return "", fault.New(fault.NotFound, "neither Docker nor Podman has the image %s, and --no-build is given", tag)
	case s.PullPolicy == types.PullPolicyNever:
		return "", fault.New(fault.NotFound, "neither Docker nor Podman has the image %s, and pull_policy is never", tag)
	}
	return inRegistry + tag, ctx.Err()
}
