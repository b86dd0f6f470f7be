package main

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	_ "embed"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sync/errgroup"

	"fermata/experiments/guests"
	"fermata/experiments/result"
)

// kernels are the versions of Linux that rootScript installs.
var kernels = []string{"6.1", "6.12"}

//go:embed scripts/root.sh
var rootScript string

// keyFile is the name of the SSH key with which the rig and the machines log in.
const keyFile = "id_ed25519"

// slowClock is the name of the library that slows the machines' clocks down.
const slowClock = "slowclock.so"

// clockScript builds it in the directory of the run. Its fourth argument is the factor.
const clockScript = `cc -shared -fPIC -O2 -Wall -DSLOWDOWN="$4" -o "$1/` + slowClock + `" \
	experiments/site/scripts/slowclock.c
`

// mediaScript makes the disk that the machines mount at /media/site. Its arguments are the directory of the run,
// and whether the run is short.
const mediaScript = `media=$1/media
mkdir -p "$media/guests" "$media/source/build"
cp "$1/` + keyFile + `" build/package/*.{deb,rpm} "$media"
cp build/guest/{vmlinuz,initrd.img,initrd-small.img} "$media/guests"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -xC "$media/source"
[ "$2" = true ] || CGO_ENABLED=0 go test -c -o "$media" ./nodeagent/capture ./vmm/qemu/ramblock
cp build/fermata build/fermata-guest build/fermata-init "$media/source/build"
chmod -R a+rX "$media/guests"
mke2fs -q -t ext4 -d "$media" "$1/media.raw" 512M
rm -r "$media"`

// build makes all that the machines need, and describes them.
func (s *site) build(ctx context.Context) error {
	kernel, initrd := guests.ImageFiles(filepath.Join(s.source, "build", "guest"))
	if err := result.Need([]string{"mmdebstrap", "mke2fs", "qemu-img", "make", "cc"}, kernel, initrd); err != nil {
		return err
	}
	key, err := newKey(filepath.Join(s.dir, keyFile))
	if err != nil {
		return err
	}
	media := s.manual[makePackage] + mediaScript
	if s.walk > 0 {
		media = walkMediaScript
	} else if s.rootless {
		media = rootlessMediaScript
		if err := s.fillRootlessMedia(ctx); err != nil {
			return err
		}
	}
	var root string
	all, building := errgroup.WithContext(ctx)
	all.Go(func() (err error) {
		root, err = s.buildRoot(building)
		return err
	})
	all.Go(func() error {
		// QEMU 7.2 emulates SVM, too, but the machines' kernel has crashed under it.
		script := "make qemu-newer\n" + clockScript + media
		return s.onHost(building, script, s.dir, fmt.Sprint(s.short || s.reboot), s.with, fmt.Sprint(s.pace().clock))
	})
	if err := all.Wait(); err != nil {
		return err
	}
	for i, version := range s.kernels {
		m := &machine{
			name: hostNames[i], index: i + 1, dir: s.dir, key: key, version: version,
			qemu:   filepath.Join(s.source, "build", "qemu-newer", result.QEMU),
			kernel: filepath.Join(root, "vmlinuz-"+version),
		}
		if _, err := os.Stat(m.kernel); err != nil {
			return fmt.Errorf("%w; add bookworm-security to apt's sources, run apt-get update and remove build/site, "+
				"or use -kernels 6.1,6.1", err)
		}
		err := s.onHost(ctx, `qemu-img create -q -f qcow2 -F raw -b "$1/root.raw" "$2"`, root, m.path("qcow2"))
		if err != nil {
			return err
		}
		s.machines = append(s.machines, m)
	}
	s.head = s.machines[0]
	return nil
}

// buildRoot returns the directory with the results of rootScript. It runs the script only if that has changed.
func (s *site) buildRoot(ctx context.Context) (string, error) {
	cache := filepath.Join(s.source, "build", "site")
	digest := sha256.Sum256([]byte(rootScript))
	dir := filepath.Join(cache, fmt.Sprintf("%x", digest[:6]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	// The mounts of mmdebstrap end with their namespace, also after an interrupt.
	return dir, s.onHost(ctx, `rm -rf "$1"; mkdir -p "$1/new"; unshare --mount bash -c "$3" root.sh "$1/new"
mv "$1/new" "$2"`, cache, dir, rootScript)
}

// onHost runs a script at the top of the source tree.
func (s *site) onHost(ctx context.Context, script string, args ...string) error {
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir = s.source
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w:\n%s", err, out)
	}
	return nil
}

// newKey writes a new SSH key to path.
func newKey(path string) (ssh.Signer, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	text, err := ssh.MarshalPrivateKey(key, "")
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(path, pem.EncodeToMemory(text), 0o600); err != nil {
		return nil, err
	}
	return ssh.NewSignerFromKey(key)
}
