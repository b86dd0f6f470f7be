package qemu

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/vmm"
)

// RAMFile is the file of one RAM block.
type RAMFile struct {
	Path  string `json:"path"`
	Inode uint64 `json:"inode"` // distinguishes it from a later file with the same name
}

// findRAMFiles returns the files that createRAM has created.
func findRAMFiles(c Config) (files []RAMFile, err error) {
	for _, path := range c.blockPaths() {
		number, err := inode(path)
		if err != nil {
			return nil, err
		}
		files = append(files, RAMFile{path, number})
	}
	return files, nil
}

func (s State) ramFiles() []RAMFile {
	return append([]RAMFile{{s.MemoryPath, s.MemoryInode}}, s.FurtherRAM...)
}

// takeBackRAM makes the caller the owner of the RAM files again. QEMU's user needs them only until QEMU has
// opened them. When a user logs out, logind removes the user's files in /dev/shm (RemoveIPC in
// logind.conf(5)), and so do the epilogs of many sites when a job ends.
func (s State) takeBackRAM() error {
	for _, f := range s.ramFiles() {
		if s.Foreign != nil || s.Config.Confine.UID == 0 || !f.isAt(f.Path) {
			continue
		}
		err := os.Lchown(f.Path, os.Geteuid(), os.Getegid())
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("take guest memory back from QEMU's user: %w", err)
		}
	}
	return nil
}

// isAt reports whether path leads to the file, and not to a later one with the same name.
func (f RAMFile) isAt(path string) bool {
	number, err := inode(path)
	return err == nil && number == f.Inode
}

// reach implements owner. If somebody has removed a RAM file, it finds the file among QEMU's descriptors.
func (o launched) reach(memory []vmm.Memory) []vmm.Memory {
	for _, f := range o.ramFiles() {
		if f.isAt(f.Path) && !plantedAt(f.Path) {
			continue
		}
		held, ok := o.heldRAM(f)
		for i := range memory {
			if ok && memory[i].Path == f.Path {
				memory[i].Path = held
			}
		}
	}
	return memory
}

// plantedAt reports whether an ordinary user finds the file of another at path. Anybody may take a name in /dev/shm
// once it is free.
func plantedAt(path string) bool {
	var st unix.Stat_t
	return os.Geteuid() != 0 && unix.Stat(path, &st) == nil && int(st.Uid) != os.Geteuid()
}

// heldRAM returns the path of a descriptor with which QEMU holds a removed RAM file (proc_pid_fd(5)).
func (s State) heldRAM(f RAMFile) (path string, ok bool) {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", s.PID)) // fails only for a bad pattern
	for _, path := range paths {
		// The name comes first, because stat of a disk image may hang.
		target, err := os.Readlink(path)
		if err != nil || filepath.Base(target) != filepath.Base(f.Path)+" (deleted)" {
			continue
		}
		var fs unix.Statfs_t
		if f.isAt(path) && unix.Statfs(path, &fs) == nil &&
			(fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.HUGETLBFS_MAGIC) {
			return path, true
		}
	}
	return "", false
}
