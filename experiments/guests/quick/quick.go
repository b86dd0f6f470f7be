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
	"fermata/experiments/internal/gobuild"
)

//go:embed init
var initScript []byte

// Image is a RAM disk.
type Image struct {
	Name     string            // its file is NAME.img
	Programs []Program         // are compiled
	Files    map[string]string // are copied: the host's paths by those in the guest
	MPI      bool              // it also has the content of initrd.img: Open MPI, rsh and jacobi
}

// Program is a Go program that becomes /bin/NAME.
type Program struct {
	Name, Package string
}

// Guest returns the keys of a specification that make a guest boot the image, which Build has written to dir. They are
// the content of a YAML mapping in flow style. The guest needs a network lan with a gateway.
func (im Image) Guest(dir string) string {
	return fmt.Sprintf("accel: tcg, kernel: %q, initrd: %q, cmdline: %q, nics: [{network: lan}], "+
		"disks: [{name: data, path: %q, format: raw, no_flush: true}]",
		filepath.Join(dir, "vmlinuz"), filepath.Join(dir, im.Name+".img"), guests.Console, filepath.Join(dir, "ext4.raw"))
}

// Build writes images to dir, with the kernel vmlinuz and the empty file system ext4.raw. It keeps an existing
// ext4.raw, which checkpoints may depend on. guestDir has the results of "make guests".
func Build(ctx context.Context, guestDir, dir string, images ...Image) (err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	if guestDir, err = filepath.Abs(guestDir); err != nil {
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

	kernel, _ := guests.DiskImageFiles(guestDir)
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
		if err := im.write(ctx, guestDir, filepath.Join(work, im.Name)); err != nil {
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

// joinArchives makes the RAM disk $1 of its other arguments and the working directory. The kernel unpacks one archive
// over the other, and each must begin at a multiple of four bytes
// (Documentation/driver-api/early-userspace/buffer-format.rst).
const joinArchives = `disk=$1; shift
for archive; do cat "$archive" >>"$disk"; truncate -s %4 "$disk"; done
find . | cpio --quiet -o -H newc -R 0:0 >>"$disk"`

// bases returns the archives over which the image's own files are unpacked.
func (im Image) bases(guestDir string) []string {
	_, withMPI := guests.ImageFiles(guestDir)
	_, withDisks := guests.DiskImageFiles(guestDir)
	if im.MPI {
		return []string{withMPI, withDisks}
	}
	return []string{withDisks}
}

// write collects the image's files in the new directory root, and writes root.img.
func (im Image) write(ctx context.Context, guestDir, root string) error {
	if err := os.MkdirAll(filepath.Join(root, "bin"), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(root, "init"), initScript, 0o755); err != nil {
		return err
	}
	access := Program{Name: "access", Package: "fermata/experiments/guests/quick/access"}
	for _, p := range append([]Program{access}, im.Programs...) {
		if err := gobuild.Static(ctx, p.Package, filepath.Join(root, "bin", p.Name)); err != nil {
			return err
		}
	}
	for to, from := range im.Files {
		if err := copyFile(from, filepath.Join(root, to)); err != nil {
			return err
		}
	}
	args := append([]string{"-ec", joinArchives, "sh", root + ".img"}, im.bases(guestDir)...)
	_, err := deb.Output(ctx, root, "sh", args...)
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
