// Package quick builds small guests for experiments with faults. They boot in seconds on an emulated processor, and
// to Fermata they look like a cloud image: they take their address from a gateway, and their name, keys and user data
// from the seed of cloud_init, and they accept "fermata exec".
//
// A guest runs in its RAM disk, with busybox. It mounts its only disk at /data. At each boot, it runs its user data,
// which must be a script, on the console. When the script has ended, the console has a shell.
//
// The specifications in configs/campaigns/clusters show how to boot them.
package quick

import (
	"context"
	_ "embed" // for init
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/experiments/deb"
	"fermata/experiments/guests"
)

//go:embed init
var initScript []byte

// Image is a RAM disk.
type Image struct {
	Name     string            // its file is NAME.img
	Programs []Program         // are compiled
	Files    map[string]string // are copied: the host's paths by those in the guest
}

// Program is a Go program that becomes /bin/NAME.
type Program struct {
	Name, Package string
}

// Register returns the image with the replicated register.
func Register() Image {
	return Image{Name: "register", Programs: []Program{{Name: "register", Package: "fermata/experiments/faults/register"}}}
}

// Build writes images to dir, with the kernel vmlinuz and the empty file system ext4.raw. It keeps an existing
// ext4.raw, which checkpoints may depend on. guestDir has the results of "make guests".
func Build(ctx context.Context, guestDir, dir string, images ...Image) (err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	work, err := os.MkdirTemp(dir, ".work-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()

	kernel, base := guests.DiskImageFiles(guestDir)
	made := []string{"vmlinuz"}
	if err := copyFile(kernel, filepath.Join(work, "vmlinuz")); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(dir, "ext4.raw")); errors.Is(err, fs.ErrNotExist) {
		made = append(made, "ext4.raw")
		// etcd reserves 128 MiB for its log.
		if _, err := deb.Output(ctx, work, "mke2fs", "-q", "-t", "ext4", "-b", "4096", "-N", "256",
			"-E", "lazy_itable_init=0", "ext4.raw", "256M"); err != nil {
			return err
		}
	}
	for _, im := range images {
		made = append(made, im.Name+".img")
		if err := im.write(ctx, base, filepath.Join(work, im.Name)); err != nil {
			return fmt.Errorf("build image %s: %w", im.Name, err)
		}
	}
	for _, name := range made {
		if err := os.Rename(filepath.Join(work, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// appendArchive appends the working directory to the RAM disk $1. The kernel unpacks one archive over the other, and
// each must begin at a multiple of four bytes (Documentation/driver-api/early-userspace/buffer-format.rst).
const appendArchive = `truncate -s %4 "$1"; find . | cpio --quiet -o -H newc -R 0:0 >>"$1"`

// write collects the image's files in the new directory root, and writes root.img.
func (im Image) write(ctx context.Context, base, root string) error {
	if err := os.MkdirAll(filepath.Join(root, "bin"), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(root, "init"), initScript, 0o755); err != nil {
		return err
	}
	access := Program{Name: "access", Package: "fermata/experiments/guests/quick/access"}
	for _, p := range append([]Program{access}, im.Programs...) {
		// Unlike "go build", "go run" keeps the linked binary in the build cache.
		if _, err := deb.Output(ctx, "", "env", "CGO_ENABLED=0", "go", "run", "-trimpath", "-ldflags=-s -w",
			"-exec", "cp", p.Package, filepath.Join(root, "bin", p.Name)); err != nil {
			return err
		}
	}
	for to, from := range im.Files {
		if err := copyFile(from, filepath.Join(root, to)); err != nil {
			return err
		}
	}
	if err := copyFile(base, root+".img"); err != nil {
		return err
	}
	_, err := deb.Output(ctx, root, "sh", "-ec", appendArchive, "sh", root+".img")
	return err
}

func copyFile(from, to string) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, data, info.Mode().Perm())
}
