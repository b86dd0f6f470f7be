package login

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/google/go-containerregistry/pkg/authn"
)

// dialect says how a tool reads a file.
type dialect int

const (
	docker    dialect = iota // also Apptainer, which uses Docker's library
	podman                   // containers-auth.json(5)
	temporary                // as podman, but in a directory where another user may have put it
	legacy                   // .dockercfg, which has only the entries
)

// below returns nothing if the directory is unknown.
func below(dir, name string) string {
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, name)
}

func (w wanted) files() (all []place) {
	env, home, uid := w.getenv, w.getenv("HOME"), os.Getuid()
	add := func(d dialect, paths ...string) {
		for _, path := range paths {
			if path != "" && !slices.ContainsFunc(all, func(p place) bool { return p.name == path }) {
				all = append(all, w.file(path, d))
			}
		}
	}
	const apptainers, podmans = "docker-config.json", "containers/auth.json"
	add(docker, env("APPTAINER_AUTH_FILE"), env("SINGULARITY_AUTH_FILE"), env("SINGULARITY_AUTHFILE"),
		below(cmp.Or(env("APPTAINER_CONFIGDIR"), below(home, ".apptainer")), apptainers),
		below(cmp.Or(env("SINGULARITY_CONFIGDIR"), below(home, ".singularity")), apptainers))

	add(podman, env("REGISTRY_AUTH_FILE"), below(env("XDG_RUNTIME_DIR"), podmans))
	if env("XDG_RUNTIME_DIR") == "" && home != "" { // as in a batch job, or without systemd
		add(podman, fmt.Sprintf("/run/containers/%d/auth.json", uid), fmt.Sprintf("/run/user/%d/%s", uid, podmans))
		for _, name := range []string{"podman", "storage"} {
			add(temporary, fmt.Sprintf("%s/%s-run-%d/%s", cmp.Or(env("TMPDIR"), "/tmp"), name, uid, podmans))
		}
	}
	add(podman, below(cmp.Or(env("XDG_CONFIG_HOME"), below(home, ".config")), podmans))

	all = append(all, place{"DOCKER_AUTH_CONFIG", func(ctx context.Context) ([]authn.AuthConfig, error) {
		return w.in(ctx, []byte(env("DOCKER_AUTH_CONFIG")), docker)
	}})
	add(docker, below(env("DOCKER_CONFIG"), "config.json"), below(home, ".docker/config.json"))
	add(legacy, below(home, ".dockercfg"))
	return append(all, place{"the helpers of registries.conf", w.fromRegistriesConf})
}

func (w wanted) file(path string, d dialect) place {
	return place{path, func(ctx context.Context) ([]authn.AuthConfig, error) {
		data, err := read(path, d == temporary)
		if failed, is := errors.AsType[*fs.PathError](err); is {
			err = failed.Err
		}
		switch {
		case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR):
			return nil, nil
		case err != nil:
			return nil, err
		}
		return w.in(ctx, data, d)
	}}
}

// maxFile is far beyond any real one.
const maxFile = 16 << 20

func read(path string, onlyOwn bool) ([]byte, error) {
	flags := os.O_RDONLY
	if onlyOwn {
		flags |= syscall.O_NONBLOCK // it may be a pipe
	}
	f, err := os.OpenFile(path, flags, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if onlyOwn && int(info.Sys().(*syscall.Stat_t).Uid) != os.Getuid() {
		return nil, errors.New("it belongs to another user")
	}
	return io.ReadAll(io.LimitReader(f, maxFile))
}

// config is the part of Docker's config.json that all tools share.
type config struct {
	Auths       map[string]entry
	CredsStore  string
	CredHelpers map[string]string
}

type entry struct{ Auth, Username, Password, IdentityToken, RegistryToken string }

func (e entry) decode() (authn.AuthConfig, error) {
	c := authn.AuthConfig{
		Username: e.Username, Password: e.Password, IdentityToken: e.IdentityToken, RegistryToken: e.RegistryToken,
	}
	if e.Auth == "" {
		return c, nil
	}
	plain, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(e.Auth, "="))
	user, password, paired := strings.Cut(string(plain), ":")
	if err != nil || !paired {
		return authn.AuthConfig{}, errors.New(`an entry's "auth" is not USER:PASSWORD in Base64`)
	}
	c.Username, c.Password = user, strings.Trim(password, "\x00")
	return c, nil
}

// in returns the credentials that a file has, also if a part of it fails.
func (w wanted) in(ctx context.Context, data []byte, d dialect) (found []authn.AuthConfig, problems error) {
	var c config
	switch {
	case len(bytes.TrimSpace(data)) == 0:
	case d == legacy && json.Unmarshal(data, &c.Auths) != nil, d != legacy && json.Unmarshal(data, &c) != nil:
		return nil, errors.New("it is not the JSON of a login") // the reason might quote a secret
	}
	take := func(one authn.AuthConfig, err error) {
		if problems = cmp.Or(problems, err); one != (authn.AuthConfig{}) {
			found = append(found, one)
		}
	}
	helped := matching(w, c.CredHelpers, d)
	for _, key := range helped {
		take(fromHelper(ctx, c.CredHelpers[key], key))
	}
	if len(helped) == 0 {
		server := w.host
		if server == hub {
			server = authn.DefaultAuthKey
		}
		take(fromHelper(ctx, c.CredsStore, server))
	}
	for _, key := range matching(w, c.Auths, d) {
		take(c.Auths[key].decode())
	}
	return found, problems
}

// matching returns the keys that stand for the repository, the best first.
func matching[T any](w wanted, entries map[string]T, d dialect) []string {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(entries)), func(key string) bool { return w.fit(key, d) == 0 })
	slices.SortStableFunc(keys, func(a, b string) int { return w.fit(b, d) - w.fit(a, d) })
	return keys
}

// fit is greater the more exactly a key names the repository, and 0 if it is for another.
func (w wanted) fit(key string, d dialect) int {
	const sibling, url, registry = 1, 2, 3
	_, rest, isURL := strings.Cut(key, "://")
	if !isURL {
		rest = key
	}
	switch host, path, _ := strings.Cut(strings.TrimRight(rest, "/"), "/"); {
	case canonical(host) != w.host:
		return 0
	case path != "" && strings.HasPrefix(w.path+"/", path+"/"):
		return registry + len(path)
	case isURL: // its path is that of the protocol
		return url
	case path == "":
		return registry
	case d == docker || d == legacy: // Docker ignores each path, but Podman keeps namespaces apart
		return sibling
	}
	return 0
}
