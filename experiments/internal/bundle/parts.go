package bundle

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"fermata/experiments/deb"
	"fermata/internal/bundled"
)

const loader = "ld-linux-x86-64.so.2"

// library returns where Debian may have a library.
func library(name string) []string {
	return []string{"usr/lib/x86_64-linux-gnu/" + name, "lib/x86_64-linux-gnu/" + name}
}

// program returns where Debian may have a program.
func program(name string) []string {
	return []string{"usr/bin/" + name, "usr/sbin/" + name, "bin/" + name, "sbin/" + name}
}

func (b *builder) addKernel(ctx context.Context) error {
	paths, err := b.packages.glob("boot/vmlinuz-*")
	if err != nil {
		return err
	}
	d, file, err := b.packages.find(paths...)
	if err != nil {
		return err
	}
	b.packages.used[d.Name] = d
	_, err = deb.Output(ctx, b.source, "go", "run", "fermata/cmd/internal/container/kernel/extract", file,
		b.part(bundled.Kernel))
	return err
}

func (b *builder) addHostPrograms(ctx context.Context) error {
	if err := b.packages.take(b.part(bundled.BusyBox), program("busybox")...); err != nil {
		return err
	}
	if err := os.Symlink(filepath.Base(string(bundled.BusyBox)), b.part(bundled.Sh)); err != nil {
		return err
	}
	if _, err := deb.Output(ctx, "", "gcc", "-static", "-O2", "-s", "-Wall", "-Wextra", "-Werror",
		"-o", b.part(bundled.QEMU), b.config("launcher.c")); err != nil {
		return err
	}
	err := copyFile(b.part(bundled.QEMU), b.part(bundled.MakeFS))
	for _, launcher := range []bundled.Part{bundled.QEMU, bundled.MakeFS} {
		name := filepath.Base(string(launcher))
		err = errors.Join(err, b.packages.take(b.part("loader", name), library(loader)...), b.addLinked(program(name)))
	}
	// Guests have no device that is in a module.
	return errors.Join(err, b.addLinked(library("qemu/accel-tcg-x86_64.so")))
}

// addLinked adds the first of the paths that exists, and the libraries that it needs.
func (b *builder) addLinked(paths []string) error {
	name := filepath.Base(paths[0])
	to := b.part("lib", name)
	if _, err := os.Stat(to); err == nil || name == loader {
		return nil
	}
	if err := b.packages.take(to, paths...); err != nil {
		return err
	}
	f, err := elf.Open(to)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // only read
	// The loader would search there before it searches the bundle (ld.so(8)).
	if dirs, err := f.DynString(elf.DT_RPATH); err != nil || len(dirs) > 0 {
		return errors.Join(err, fmt.Errorf("%s has the RPATH %q", name, dirs))
	}
	needed, err := f.ImportedLibraries()
	for _, other := range needed {
		err = errors.Join(err, b.addLinked(library(other)))
	}
	return err
}

// data has patterns of Debian's files, and their directories in the bundle.
var data = []struct {
	pattern string
	dir     bundled.Part
}{
	{"etc/mke2fs.conf", ""},
	{"usr/share/seabios/bios*.bin", "firmware"},
	{"usr/share/seabios/vgabios*.bin", "firmware"},
	{"usr/share/qemu/kvmvapic.bin", "firmware"},
	{"usr/share/qemu/linuxboot*.bin", "firmware"},
	{"usr/share/qemu/multiboot*.bin", "firmware"},
	{"usr/share/qemu/pvh.bin", "firmware"},
	{"usr/lib/ipxe/qemu/*.rom", "firmware"},
	{"usr/share/OVMF/OVMF_CODE_4M.fd", bundled.UEFI},
	{"usr/share/OVMF/OVMF_VARS_4M.fd", bundled.UEFI},
}

func (b *builder) addData(context.Context) error {
	// With Debian's name for it, the same files in /etc/qemu/firmware precede or hide it.
	err := copyFile(b.config("uefi.json"), b.part(bundled.UEFI, "60-edk2-x86_64.json"))
	for _, d := range data {
		err = errors.Join(err, b.takeAll(d.pattern, b.part(d.dir)))
	}
	return err
}

func (b *builder) takeAll(pattern, dir string) error {
	paths, err := b.packages.glob(pattern)
	for _, path := range paths {
		err = errors.Join(err, b.packages.take(filepath.Join(dir, filepath.Base(path)), path))
	}
	return err
}
