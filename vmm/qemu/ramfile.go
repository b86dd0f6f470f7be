package qemu

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/vmm"
)

// takeBackRAM makes the caller the owner of the RAM file again. QEMU's user needs it only until QEMU has
// opened it. When a user logs out, logind removes the user's files in /dev/shm (RemoveIPC in
// logind.conf(5)), and so do the epilogs of many sites when a job ends.
func (s State) takeBackRAM() error {
	if s.Foreign != nil || s.Config.Confine.UID == 0 || !s.isRAM(s.MemoryPath) {
		return nil
	}
	err := os.Lchown(s.MemoryPath, os.Geteuid(), os.Getegid())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("take guest memory back from QEMU's user: %w", err)
	}
	return nil
}

// isRAM reports whether path leads to the machine's RAM file, and not to a later one with the same name.
func (s State) isRAM(path string) bool {
	number, err := inode(path)
	return err == nil && number == s.MemoryInode
}

// reach implements owner. If somebody has removed the RAM file, it finds the file among QEMU's descriptors.
func (o launched) reach(memory []vmm.Memory) []vmm.Memory {
	if o.isRAM(o.MemoryPath) {
		return memory
	}
	held, ok := o.heldRAM()
	for i := range memory {
		if ok && memory[i].Path == o.MemoryPath {
			memory[i].Path = held
		}
	}
	return memory
}

// heldRAM returns the path of a descriptor with which QEMU holds its removed RAM file (proc_pid_fd(5)).
func (s State) heldRAM() (path string, ok bool) {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", s.PID)) // fails only for a bad pattern
	for _, path := range paths {
		// The name comes first, because stat of a disk image may hang.
		target, err := os.Readlink(path)
		if err != nil || filepath.Base(target) != filepath.Base(s.MemoryPath)+" (deleted)" {
			continue
		}
		var fs unix.Statfs_t
		if s.isRAM(path) && unix.Statfs(path, &fs) == nil &&
			(fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.HUGETLBFS_MAGIC) {
			return path, true
		}
	}
	return "", false
}
