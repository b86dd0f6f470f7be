// Package bundled finds the parts of the relocatable bundle (docs/bundle.md) to which the running program belongs. It
// goes by the program's own path alone, so a bundle may lie anywhere.
package bundled

import (
	"os"
	"path/filepath"
	"syscall"
)

// Dir is the directory of the parts, relative to the top of a bundle. The program is in bin, at that top.
const Dir = "lib/fermata/bundle"

// Part is a path relative to Dir.
type Part string

// The programs among the parts need nothing of the host, whatever its variables say.
const (
	QEMU    Part = "bin/qemu-system-x86_64"
	MakeFS  Part = "bin/mke2fs"
	BusyBox Part = "bin/busybox"
	Sh      Part = "bin/sh"       // of BusyBox
	Kernel  Part = "boot/vmlinuz" // for containers
	UEFI    Part = "uefi"         // a directory with QEMU's descriptions of firmware
)

// Path returns the absolute path of the part, or "" if the program belongs to no bundle. It does not look whether the
// part exists, so that a damaged bundle causes an error, and the host's files never take its place unnoticed.
func (p Part) Path() string {
	self, err := os.Executable() // without symbolic links
	if err != nil {
		return ""
	}
	bin := filepath.Dir(self)
	dir := filepath.Join(bin, "..", Dir)
	owner, known := ownerOf(bin)
	if filepath.Base(bin) != "bin" || !known {
		return ""
	}
	// Above a program in /tmp/bin, anybody could have made these directories, or links in their place.
	for on := dir; on != filepath.Dir(bin); on = filepath.Dir(on) {
		if other, exists := ownerOf(on); !exists || other != owner {
			return ""
		}
	}
	return filepath.Join(dir, string(p))
}

// ownerOf returns false for all that is no directory.
func ownerOf(dir string) (uid uint32, _ bool) {
	info, err := os.Lstat(dir)
	if err != nil || !info.IsDir() {
		return 0, false
	}
	return info.Sys().(*syscall.Stat_t).Uid, true
}

// Shell returns the shell for commands on the host. Users write theirs for the host's own, so the bundle's serves only
// where there is none.
func Shell() string {
	const usual = "/bin/sh"
	if _, err := os.Stat(usual); err != nil {
		if own := Sh.Path(); own != "" {
			return own
		}
	}
	return usual
}
