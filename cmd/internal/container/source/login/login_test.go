package login_test

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/source/login"
)

var must = imagetest.Must

// user has a home, which "~" stands for in the values of variables.
type user struct {
	t    *testing.T
	home string
	env  map[string]string
}

func newUser(t *testing.T) user {
	env := map[string]string{"HOME": "~", "XDG_RUNTIME_DIR": "~/run", "CONTAINERS_REGISTRIES_CONF": "~/registries.conf"}
	return user{t, t.TempDir(), env}
}

func (u user) write(path, content string) {
	path = filepath.Join(u.home, path)
	must(u.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(u.t, os.WriteFile(path, []byte(content), 0o700))
}

// entries returns the JSON for words such as KEY=USER.
func entries(words string) string {
	var all []string
	for word := range strings.FieldsSeq(words) {
		key, who, _ := strings.Cut(word, "=")
		all = append(all, fmt.Sprintf(`%q: {"auth": %q}`, key, base64.StdEncoding.EncodeToString([]byte(who+":se:cret"))))
	}
	return "{" + strings.Join(all, ",") + "}"
}

func auths(words string) string { return `{"auths": ` + entries(words) + "}" }

// want checks the users that a repository gets, in their order. "-" is nobody.
func (u user) want(repository, users string) *login.Search {
	u.t.Helper()
	r, err := name.NewRepository(repository)
	must(u.t, err)
	s := login.For(r, func(name string) string { return strings.ReplaceAll(u.env[name], "~", u.home) })
	var got []string
	for next := s.Next(u.t.Context()); next != nil; next = s.Next(u.t.Context()) {
		c, err := next.Authorization()
		switch must(u.t, err); {
		case next == authn.Anonymous:
			got = append(got, "-")
		case c.IdentityToken != "":
			got = append(got, "token="+c.IdentityToken)
		case c.Password != "se:cret":
			u.t.Errorf("%s has the password %q", c.Username, c.Password)
		default:
			got = append(got, c.Username)
		}
	}
	if strings.Join(got, " ") != users {
		u.t.Errorf("%s gets %q, want %s; %s", repository, got, users, s)
	}
	return s
}

func TestSearch_AsksEachPlaceInTheOrderOfTheTools(t *testing.T) {
	u := newUser(t)
	for _, prefix := range []string{"APPTAINER_", "SINGULARITY_", ""} {
		u.env[prefix+"DOCKER_USERNAME"], u.env[prefix+"DOCKER_PASSWORD"] = prefix+"env", "se:cret"
	}
	for variable, path := range map[string]string{
		"APPTAINER_AUTH_FILE": "a", "SINGULARITY_AUTHFILE": "s", "REGISTRY_AUTH_FILE": "r", "DOCKER_CONFIG": "d",
	} {
		u.env[variable] = "~/" + path
	}
	files := "a s .apptainer/docker-config.json .singularity/docker-config.json r run/containers/auth.json " +
		".config/containers/auth.json DOCKER_AUTH_CONFIG d/config.json .docker/config.json"
	for path := range strings.FieldsSeq(files) {
		u.write(path, auths("reg.example="+path))
	}
	u.env["DOCKER_AUTH_CONFIG"] = auths("reg.example=DOCKER_AUTH_CONFIG")
	u.write(".dockercfg", entries("https://reg.example/v1/=old"))
	u.want("reg.example/solver", "APPTAINER_env SINGULARITY_env "+files+" old - env")
	u.want("debian", "APPTAINER_env SINGULARITY_env env -")
}

func TestSearch_GivesARegistryOnlyItsOwn(t *testing.T) {
	u := newUser(t)
	u.write(".config/containers/auth.json", auths("reg.example=host https://reg.example/v2/=url reg.example/team=team "+
		"reg.example/team/solver=exact reg.example/tea=prefix reg.example:5000=port reg.example.org=longer "+
		"docker.io=hub docker.io/library/debian=debian other.example/reg.example=path"))
	u.write(".apptainer/docker-config.json", auths("https://index.docker.io/v1/=v1 else.example/any=any =empty"))
	u.want("reg.example/team/solver", "exact team host url -")
	u.want("reg.example/other", "host url -")
	u.want("reg.example:5000/team/solver", "port -")
	u.want("debian", "v1 debian hub -")
	u.want("registry-1.docker.io/team/solver", "v1 hub -")
	u.want("else.example/solver", "any -")
	u.want("example.org/reg.example", "-")
}

func TestSearch_LetsNoFileHideAnother(t *testing.T) {
	u := newUser(t)
	u.write(".apptainer/docker-config.json", "")
	u.write(".singularity/docker-config.json", `{"auths": hunter2}`)
	u.write("run/containers/auth.json", `{"auths": {"reg.example": {}}, "credsStore": "that-is-missing"}`)
	u.write(".config/containers/auth.json", `{"auths": {"reg.example": {"auth": "hunter2"}}}`)
	u.write(".docker/config.json", `{"auths": {"other.example": {"auth": "?"}, "reg.example": {"identitytoken": "t"}}}`)
	said := u.want("reg.example/solver", "token=t -").String()
	for _, part := range []string{".docker/config.json", "not the JSON", "docker-credential-that-is-missing", "Base64"} {
		if !strings.Contains(said, part) || strings.Contains(said, "hunter2") || strings.Contains(said, ".apptainer") {
			t.Errorf("%s; want %s, and no secret", said, part)
		}
	}
}

func TestSearch_AsksHelpers(t *testing.T) {
	u := newUser(t)
	t.Setenv("PATH", u.home)
	for _, helper := range []string{"one", "all", "site"} {
		u.write("docker-credential-"+helper, `#!/bin/sh
read -r server
case $1:$server in
get:none.*) echo credentials not found in native keychain; exit 1;;
get:token.*) echo '{"Username": "<token>", "Secret": "t"}';;
get:*) echo '{"Username": "`+helper+`@'$server'", "Secret": "se:cret"}';;
esac`)
	}
	u.write(".docker/config.json", `{"credsStore": "all", "credHelpers": {"reg.example": "one"}}`)
	u.write("registries.conf", `credential-helpers = ["containers-auth.json", "site"]`)
	u.want("reg.example/solver", "one@reg.example site@reg.example -")
	u.want("debian", "all@https://index.docker.io/v1/ site@docker.io -")
	u.want("token.example/solver", "token=t -")
	if said := u.want("none.example/solver", "-").String(); said != "found no credentials" {
		t.Error(said)
	}
}
