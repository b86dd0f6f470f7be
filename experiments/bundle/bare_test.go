package main_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"fermata/experiments/internal/bundle"
	"fermata/experiments/internal/containers"
	"fermata/internal/bundled"
	"fermata/protocol/mustrun"
)

// user is the ID of an ordinary user, and of the user's group. The bare root has no name for it.
const user = 47110

// bare is a root file system with nothing but a bundle, an image and a home. Only the home can be written.
type bare struct {
	root   string
	bundle string // its path in there
	// withHost adds the host's programs and libraries.
	withHost bool
}

// boot gives the root what Linux has, and fresh temporary directories, as after a reboot. Then it becomes its command.
const boot = `root=$1 user=$2 with_host=$3
shift 3
mount --bind "$root" "$root"
cd "$root"
mount --bind home home
ip link set lo up
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 dev dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/shm
mount -t tmpfs shm dev/shm
mount -t tmpfs tmp tmp
if $with_host; then
	for top in bin etc lib lib64 sbin usr; do
		mkdir -p $top
		mount --bind -o ro /$top $top
	done
fi
mount -o remount,bind,ro "$root"
unset OLDPWD PWD
$with_host || export LD_LIBRARY_PATH=/home/lib
exec unshare --root="$root" --wd=/home --setgid="$user" --setuid="$user" "$@"`

func newBare(t *testing.T) *bare {
	t.Helper()
	mustrun.Need(t, mustrun.NetNS, mustrun.QEMU, mustrun.Containers)
	b := &bare{root: t.TempDir(), bundle: "/opt/a b/fermata"}
	for _, dir := range []string{"proc", "sys", "dev", "tmp", "home/lib", "opt/a b"} {
		must(t, os.MkdirAll(filepath.Join(b.root, dir), 0o755))
	}
	must(t, bundle.Tree(t.Context(), b.root+b.bundle))
	// Whatever heeds LD_LIBRARY_PATH fails.
	must(t, errors.Join(os.Chmod(b.root, 0o755), os.Chown(b.root+"/home", user, user),
		os.WriteFile(b.root+"/home/lib/libz.so.1", []byte("no library"), 0o644),
		os.WriteFile(b.root+"/home/lib/libext2fs.so.2", []byte("no library"), 0o644)))

	tree := t.TempDir()
	output(t, "sh", "-ec", `cd "$1"; chmod 755 .; mkdir bin; cp "$2" bin
		for name in $("$2" --list); do [ -e bin/$name ] || ln -s busybox bin/$name; done`,
		"sh", tree, filepath.Join(b.root, b.bundle, bundled.Dir, string(bundled.BusyBox)))
	must(t, containers.WriteSIF(t.Context(), b.root+"/image.sif", tree))
	must(t, os.Chmod(b.root+"/image.sif", 0o644))
	return b
}

// command returns a program that the user runs in the home, in namespaces of its own. Its process is the program's.
func (b *bare) command(t *testing.T, line ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "unshare", append([]string{
		"--mount", "--net", "sh", "-ec", boot, "sh", b.root, strconv.Itoa(user), strconv.FormatBool(b.withHost),
	}, line...)...)
	cmd.Env = []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/home",
		"FERMATA_TEST_OWNER=" + os.Getenv("FERMATA_TEST_OWNER"), // see mustrun.Need
	}
	cmd.Stderr, cmd.WaitDelay = t.Output(), time.Minute
	return cmd
}

// move moves the bundle.
func (b *bare) move(t *testing.T, to string) {
	t.Helper()
	must(t, os.Rename(b.root+b.bundle, b.root+to))
	b.bundle = to
}
