package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"fermata/experiments/deb"
	"fermata/experiments/guests"
	"fermata/experiments/internal/containers"
	"fermata/experiments/result"
)

// packages are in the guest with the real run-times, with all that they depend on.
var packages = []string{
	"base-files", "bash", "busybox-static", "coreutils", "dash", "libc-bin", "mount", "util-linux", "tzdata",
	"docker.io", "podman", "crun",
}

// makeDisk runs in the unpacked packages.
const makeDisk = `workshop=$1 apptainer=$2 guests=$3
mkdir -p images modules opt
cp -aH "$apptainer" opt/apptainer
find -L "$guests/modules" -regextype egrep -regex '.*/(loop|squashfs|overlay|fuse|llc|stp|bridge|veth)\.ko' \
	-exec cp -t modules {} +
tar -C "$workshop" -c --exclude=./layers --exclude=./disk . | tar -C images -x
chmod -R a+rX images opt
chmod +x images/guest.sh
mke2fs -q -F -t ext4 -O ^has_journal -d . "$workshop/disk" 4G`

// inGuest runs a script for guest.sh in a plain QEMU without a network, and returns the console. The guest has a copy
// of the workshop in /images.
func (w workshop) inGuest(ctx context.Context, script string) (string, error) {
	w.note("making a guest with Docker, Podman and Apptainer")
	if err := os.WriteFile(w.dir+"/script", []byte(script), 0o600); err != nil {
		return "", err
	}
	err := containers.WithPackages(ctx, w.guestDir, name, packages, func(root string) error {
		_, err := deb.Output(ctx, root, "sh", "-ec", makeDisk, "sh", w.dir, w.apptainer(), w.guestDir)
		return err
	})
	if err != nil {
		return "", err
	}
	console, err := w.boot(ctx)
	if console, _, done := strings.Cut(console, "guest| done"); done && err == nil {
		return console, nil
	}
	return "", errors.Join(err, fmt.Errorf("the guest has ended early:\n%s", console[max(0, len(console)-2000):]))
}

// fetch copies a file from /images in the guest that has run last.
func (w workshop) fetch(ctx context.Context, file string) error {
	if _, err := deb.Output(ctx, w.dir, "debugfs", "-R", "dump images/"+file+" "+file, "disk"); err != nil {
		return err
	}
	return os.Chmod(filepath.Join(w.dir, file), 0o644)
}

// boot returns when the guest has powered off. The kernel has the driver for NVMe built in. Without address space
// randomisation, QEMU translates each program only once.
func (w workshop) boot(ctx context.Context) (string, error) {
	kernel, _ := guests.ImageFiles(w.guestDir)
	qemu := exec.CommandContext(ctx, result.QEMU, "-accel", "tcg", "-cpu", "Nehalem", "-m", "2G", "-nodefaults",
		"-display", "none", "-serial", "stdio", "-no-reboot", "-kernel", kernel, "-append",
		"console=ttyS0 loglevel=1 no_timer_check panic=-1 norandmaps root=/dev/nvme0n1 rootwait rw init=/images/guest.sh",
		"-drive", "if=none,id=root,format=raw,cache=unsafe,file="+w.dir+"/disk", "-device", "nvme,serial=1,drive=root")
	qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	output, err := qemu.StdoutPipe()
	if qemu.Stderr = qemu.Stdout; err == nil {
		err = qemu.Start()
	}
	if err != nil {
		return "", err
	}
	var console strings.Builder
	for lines := bufio.NewScanner(output); lines.Scan(); {
		console.WriteString(lines.Text() + "\n")
		if head, is := strings.CutPrefix(lines.Text(), "ask| "); is && strings.HasSuffix(head, apptainerUser) {
			w.note("asking about %s", strings.Fields(head)[0])
		}
	}
	err = qemu.Wait()
	return console.String(), err
}
