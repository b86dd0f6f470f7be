package login

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
	"github.com/google/go-containerregistry/pkg/authn"
)

// fromHelper asks a credential helper, if one is named. Docker's client for them cannot be interrupted.
func fromHelper(ctx context.Context, helper, server string) (c authn.AuthConfig, _ error) {
	if helper == "" {
		return c, nil
	}
	program := exec.CommandContext(ctx, "docker-credential-"+helper, "get")
	var complaint bytes.Buffer
	program.Stdin, program.Stderr, program.WaitDelay = strings.NewReader(server), &complaint, time.Second
	out, err := program.Output()
	var answer struct{ Username, Secret string }
	isAnswer := json.Unmarshal(out, &answer) == nil
	switch said := string(bytes.TrimSpace(out)); {
	case said == "credentials not found in native keychain":
		return c, nil
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // it may leave an agent running
		if isAnswer {
			said = ""
		}
		return c, fmt.Errorf("%s: %s", program.Args[0], cmp.Or(said, strings.TrimSpace(complaint.String()), err.Error()))
	case !isAnswer:
		return c, fmt.Errorf("%s does not answer in JSON", program.Args[0])
	case answer.Username == "<token>":
		return authn.AuthConfig{IdentityToken: answer.Secret}, nil
	}
	return authn.AuthConfig{Username: answer.Username, Password: answer.Secret}, nil
}

// fromRegistriesConf asks the helpers that Podman uses for all registries (containers-registries.conf(5)).
func (w wanted) fromRegistriesConf(ctx context.Context) (found []authn.AuthConfig, problems error) {
	var settings struct {
		Helpers []string `toml:"credential-helpers"`
	}
	for _, path := range w.registriesConf() { // the last that names helpers wins
		if _, err := toml.DecodeFile(path, &settings); err != nil && !errors.Is(err, fs.ErrNotExist) {
			problems = cmp.Or(problems, fmt.Errorf("%s: %w", path, err))
		}
	}
	server := w.host
	if server == hub {
		server = "docker.io"
	}
	for _, helper := range settings.Helpers {
		if helper == "containers-auth.json" { // stands for the files
			continue
		}
		one, err := fromHelper(ctx, helper, server)
		if problems = cmp.Or(problems, err); one != (authn.AuthConfig{}) {
			found = append(found, one)
		}
	}
	return found, problems
}

// registriesConf returns its files. The user's own replaces those of the machine.
func (w wanted) registriesConf() []string {
	const machines = "/etc/containers/registries.conf"
	additions := func(path string) []string {
		names, _ := filepath.Glob(path + ".d/*.conf") // an odd home has none
		return names
	}
	own := below(w.getenv("HOME"), ".config/containers/registries.conf")
	if named := w.getenv("CONTAINERS_REGISTRIES_CONF"); named != "" || own == "" {
		return []string{named}
	}
	if _, err := os.Stat(own); err == nil {
		return append([]string{own}, additions(own)...)
	}
	return append(append([]string{machines}, additions(machines)...), additions(own)...)
}
