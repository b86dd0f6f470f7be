// Package kernel reads a Linux kernel for containers, and those of its modules that their guests need.
package kernel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/filetype"
)

// maxBytes bounds a kernel, and a module after unpacking.
const maxBytes = 256 << 20

// Kernel is a kernel whose modules have been found.
type Kernel struct {
	Path    string
	Release string
	Image   []byte

	dir     string            // of its modules
	files   map[string]string // of modules, relative to dir, by their names
	builtIn map[string]bool
}

// Own returns the path of the running kernel, where distributions put it.
func Own() string {
	var name unix.Utsname
	_ = unix.Uname(&name) // it fails only for a bad pointer
	release := unix.ByteSliceToString(name.Release[:])
	if path := "/lib/modules/" + release + "/vmlinuz"; exists(path) && !exists("/boot/vmlinuz-"+release) {
		return path
	}
	return "/boot/vmlinuz-" + release
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Open reads a kernel. Its modules may be installed, or lie as in its unpacked package.
func Open(path string) (*Kernel, error) {
	image, err := readRegular(path)
	if err != nil {
		return nil, err
	}
	file, err := filetype.Read(path, bytes.NewReader(image), int64(len(image)))
	if err == nil {
		err = file.CheckKernel()
	}
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	k := &Kernel{Path: path, Image: image, Release: releaseOf(image)}
	if k.Release == "" {
		return nil, fault.New(fault.Invalid, "%s is no bzImage of Linux, such as /boot/vmlinuz", text.Shown(path))
	}
	settled, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, err
	}
	for _, near := range []string{"../lib/modules", "../usr/lib/modules", "modules", ".."} {
		if k.dir = filepath.Join(filepath.Dir(settled), near, k.Release); exists(filepath.Join(k.dir, builtInList)) {
			return k, k.readLists()
		}
	}
	k.dir = "/lib/modules/" + k.Release
	if err = k.readLists(); errors.Is(err, fs.ErrNotExist) {
		return nil, fault.WithHint(fault.Wrap(fault.NotFound, err, "find the modules of %s", text.Shown(path)),
			"install them, or copy their directory to "+text.Shown(filepath.Join(filepath.Dir(settled), "modules", k.Release)))
	}
	return k, err
}

func readRegular(path string) ([]byte, error) {
	info, err := os.Stat(path)
	var content []byte
	if err == nil {
		if !info.Mode().IsRegular() || info.Size() > maxBytes {
			return nil, fault.New(fault.Invalid, "%s is no file of at most %d MiB", text.Shown(path), maxBytes>>20)
		}
		content, err = os.ReadFile(path)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = fault.Wrap(fault.NotFound, err, "")
	case errors.Is(err, fs.ErrPermission):
		err = fault.Wrap(fault.Denied, err, "")
	}
	return content, err
}

// releaseOf follows kernel_version in the header (Documentation/arch/x86/boot.rst). It returns "" if there is none.
func releaseOf(image []byte) string {
	const magicAt, pointerAt, base = 0x202, 0x20e, 0x200
	if len(image) < pointerAt+2 || string(image[magicAt:magicAt+4]) != "HdrS" {
		return ""
	}
	at := min(base+int(binary.LittleEndian.Uint16(image[pointerAt:])), len(image))
	release, _, ended := strings.Cut(string(image[at:min(at+65, len(image))]), " ")
	if !ended || at == base || strings.ContainsAny(release, "/\x00") {
		return ""
	}
	return release
}
