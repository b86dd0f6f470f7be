package compose

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/labrun"
)

// daemon hides the directories of this machine's own Docker. The name of its directory is also that of its cgroups.
const daemon = `mount --make-rprivate /
mount -t proc proc /proc
for dir in /run /opt /etc/docker /var/lib; do mount -t tmpfs tmpfs $dir; done
ip link set lo up
exec dockerd --host "$DOCKER_HOST" --storage-driver vfs --exec-opt native.cgroupdriver=cgroupfs \
	--cgroup-parent "${1##*/}" --oom-score-adjust "$(cat /proc/self/oom_score_adj)" --log-level error`

// startDocker starts a daemon, to which all commands of the test then talk.
func startDocker(t *testing.T) {
	if _, err := exec.LookPath("dockerd"); err != nil {
		t.Fatalf("%v; run .ci/install compose", err)
	}
	dir, err := os.MkdirTemp("", "fermata-docker") // the path of a socket must be short
	must(t, err)
	t.Setenv("DOCKER_HOST", "unix://"+filepath.Join(dir, "socket"))
	t.Setenv("DOCKER_CONFIG", dir)
	t.Setenv("DOCKER_CONTEXT", "")
	t.Setenv("DOCKER_BUILDKIT", "0") // which would need a plug-in
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", daemon, "sh", dir)
	var log strings.Builder
	cmd.Stderr = &log
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL,
	}
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // it has been killed, and its containers with it
		if t.Failed() {
			t.Log("dockerd:", log.String()[max(log.Len()-2000, 0):])
		}
		removeCgroups(t, filepath.Base(dir))
		must(t, os.RemoveAll(dir))
	})
	must(t, labrun.Poll(t.Context(), 2*time.Minute, "dockerd", func() (bool, error) {
		_, err := output(t.Context(), "docker", "version")
		return err == nil, nil
	}))
}

func removeCgroups(t *testing.T, name string) {
	var ours []string
	must(t, filepath.WalkDir("/sys/fs/cgroup", func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() && strings.Contains(path+"/", "/"+name+"/") {
			ours = append(ours, path)
		}
		return nil // those of others come and go
	}))
	for _, path := range slices.Backward(ours) {
		must(t, os.Remove(path))
	}
}

// privatePodman puts a podman into PATH that has a storage of its own, and no network.
func privatePodman(t *testing.T) {
	program, err := exec.LookPath("podman")
	if err != nil {
		t.Fatalf("%v; run .ci/install compose", err)
	}
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "podman"), fmt.Appendf(nil, `#!/bin/sh
exec unshare --net --mount sh -ec 'for dir in /run /var/lib /var/cache /dev/shm; do mount -t tmpfs tmpfs $dir; done
exec "$@"' sh %q --root %[2]q/root --network-config-dir %[2]q --storage-driver vfs --events-backend none "$@"
`, program, dir), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func output(ctx context.Context, program string, args ...string) (string, error) {
	said, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s %q: %w\n%s", program, args, err, said)
	}
	return string(said), err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
