package qemu

import (
	"fmt"
	"os"
)

// Files that QEMU gets as descriptors. Their numbers follow those of the disk images; see
// firstNICFile for the others. QEMU reopens the RAM file, kernel and initrd through
// /proc/self/fd. That requires permission on the file, but not on its directories.
const (
	inheritedRAM = iota
	inheritedConsole
	inheritedKernel
	inheritedInitrd
)

func (c Config) inheritedFD(which int) int {
	n := 0
	for _, d := range c.Disks {
		n += len(d.layers())
	}
	return c.firstLayerFD() + n + which
}

// inheritedPath returns a path to an inherited file, for QEMU options that expect a path.
func (c Config) inheritedPath(which int) string {
	return fmt.Sprintf("/proc/self/fd/%d", c.inheritedFD(which))
}

// openInherited opens the inherited files in order. The caller must close the returned
// files, even after an error.
func (c Config) openInherited() (files []*os.File, err error) {
	open := func(path string, flags int) (err error) {
		f, err := os.OpenFile(path, flags, 0o600)
		if err == nil {
			files = append(files, f)
		}
		return err
	}
	if err := open(c.memoryPath(), os.O_RDWR); err != nil {
		return files, err
	}
	if err := c.Confine.own(files[0]); err != nil {
		return files, fmt.Errorf("give guest memory to QEMU's user: %w", err)
	}
	if err := open(c.consolePath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND); err != nil {
		return files, err
	}
	for _, path := range []string{c.Kernel, c.Initrd} {
		if path == "" {
			break // an initrd is never without a kernel
		}
		if err := open(path, os.O_RDONLY); err != nil {
			return files, err
		}
	}
	return files, nil
}
