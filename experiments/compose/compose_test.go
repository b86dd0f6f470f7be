package compose

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// dockerCompose is where .ci/install puts it.
const dockerCompose = "../../build/compose/bin/docker-compose"

// containerOf has the name in Docker for each guest.
var containerOf = map[string]string{
	"my-db": "the_db", "migrate": "shop-migrate-1", "web-1": "shop-web-1", "web-2": "shop-web-2", "app": "shop-app-1",
	"alone": "shop-alone-1",
}

func newLab(t *testing.T) *labrun.Scratch {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Containers)
	lab, err := labrun.NewScratch(t.Context(), "", "compose", 1)
	must(t, err)
	t.Cleanup(func() { must(t, lab.End()) })
	variable, err := containers.Provide(t.Context(), lab.Fermata, mustrun.GuestDir(t))
	must(t, err)
	lab.Env = append(lab.Env, variable)
	return lab
}

// newProject returns a copy of testdata, because Docker writes to what it binds.
func newProject(t *testing.T) string {
	dir := t.TempDir()
	path, err := exec.LookPath("busybox")
	must(t, errors.Join(err, os.CopyFS(dir, os.DirFS("testdata"))))
	busybox, err := os.ReadFile(path)
	must(t, errors.Join(err, os.WriteFile(dir+"/image/busybox", busybox, 0o755)))
	return dir
}

func up(t *testing.T, lab *labrun.Scratch, file string, flags ...string) (said string, _ error) {
	cmd := exec.CommandContext(t.Context(), lab.Fermata,
		append([]string{"--lab", lab.Dir, "up", "-f", file, "--service-memory", "192MiB"}, flags...)...)
	var out strings.Builder
	cmd.Env, cmd.Stderr = append(os.Environ(), lab.Env...), io.MultiWriter(&out, t.Output())
	err := cmd.Run()
	return out.String(), err
}

func down(t *testing.T, lab *labrun.Scratch, cluster string) {
	must(t, lab.Command(t.Context(), io.Discard, nil, "down", cluster, "--yes"))
}

func seen(printed string) []string {
	return regexp.MustCompile(`saw\| [^\r\n]*`).FindAllString(printed, -1)
}

func seenByGuest(t *testing.T, lab *labrun.Scratch, cluster, guest string) []string {
	console, err := lab.Console(t.Context(), cluster, guest, 0)
	must(t, err)
	return seen(string(console))
}

func TestUp_NamesTheServiceThatHasFailed(t *testing.T) {
	lab, dir := newLab(t), newProject(t)
	must(t, containers.Write(t.Context(), dir+"/layout", v1.Config{Env: []string{"T_UNSET=image"}}, dir+"/image"))
	must(t, os.WriteFile(dir+"/compose.yaml", []byte(`services:
  db:
    image: oci:layout
    command: sh -c "test $$TERM$$T_UNSET = xterm && exit $$(wc -c </a)"
    tty: true
    environment: [T_UNSET]
    volumes: [./conf/a:/a]
    healthcheck: {test: "false"}
`), 0o644))
	if said, err := up(t, lab, dir+"/compose.yaml"); err == nil ||
		!regexp.MustCompile(`service db has failed: .*status 6`).MatchString(said) {
		t.Errorf("up has ended with %v", err)
	}
}

// TestLong_ComposeAsInDocker compares what the programs of a project see. It takes about 5 minutes.
func TestLong_ComposeAsInDocker(t *testing.T) {
	lab, ours, theirs := newLab(t), newProject(t), newProject(t)
	privatePodman(t)
	startDocker(t)
	upInDocker := func(file string) error {
		_, err := output(t.Context(), dockerCompose, "-f", filepath.Join(theirs, file), "up", "--wait")
		return err
	}

	t.Run("project", func(t *testing.T) {
		must(t, upInDocker("compose.yaml"))
		_, err := output(t.Context(), "docker", "rmi", "--force", "shop/look") // so that Fermata must build it
		must(t, err)
		defer down(t, lab, "shop")
		if _, err := up(t, lab, ours+"/compose.yaml"); err != nil {
			t.Error(err)
		}
		for guest, container := range containerOf {
			logs, err := output(t.Context(), "docker", "logs", container)
			if must(t, err); !slices.Contains(seen(logs), "saw| end") {
				t.Errorf("%s has not got to its end in Docker:\n%s", container, logs)
			}
			if d := cmp.Diff(seen(logs), seenByGuest(t, lab, "shop", guest)); d != "" {
				t.Errorf("%s, -Docker +Fermata:\n%s", guest, d)
			}
			t.Logf("%s has %d lines in Docker", guest, len(seen(logs)))
		}
	})

	for name, reason := range map[string]string{"failing": "status 7", "sick": "no quorum"} {
		t.Run(name, func(t *testing.T) {
			if err := upInDocker(name + ".yaml"); !regexp.MustCompile(`exited \(7\)|unhealthy`).MatchString(fmt.Sprint(err)) {
				t.Errorf("Docker has ended with %v", err)
			}
			defer down(t, lab, name)
			said, err := up(t, lab, filepath.Join(ours, name+".yaml"))
			if err == nil || !regexp.MustCompile("service broken has failed: .*"+reason).MatchString(said) {
				t.Errorf("Fermata has ended with %v", err)
			}
			if strings.Contains(said, "into the cache") {
				t.Error("the image was converted again")
			}
		})
	}

	t.Run("podman", func(t *testing.T) {
		t.Setenv("DOCKER_HOST", os.Getenv("DOCKER_HOST")+"-absent")
		must(t, os.WriteFile(ours+"/podman.yaml", []byte(`services:
  a:
    build:
      context: image
      args: [EDITION]
      dockerfile_inline: "FROM scratch\nCOPY look /\nARG EDITION\nENV T_=$$EDITION"
    command: sh /look
    healthcheck: {test: test -e /dev/shm/ready, interval: 2s, retries: 200}
`), 0o644))
		if said, _ := up(t, lab, ours+"/podman.yaml", "built", "--no-build"); !strings.Contains(said, "has the image") {
			t.Error("a missing image is not reported")
		}
		_, err := up(t, lab, ours+"/podman.yaml", "built")
		must(t, err)
		if got := seenByGuest(t, lab, "built", "a"); !slices.Contains(got, "saw| T_=second") {
			t.Errorf("the program has seen %q", got)
		}
	})
}
