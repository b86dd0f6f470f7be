package ram

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Dirs are the directories in which a node keeps memory.
type Dirs struct {
	Memory string
	tier   string // empty unless it is on a tmpfs
	rival  string // tier.dir, unless the memory of guests is not in files
}

// FindDirs looks at the file systems of memory_dir and tier.dir, which need not exist yet. tier may be empty.
// anonymous says that the memory of new guests is not in files. That of an earlier agent's guests may be.
func FindDirs(memory, tier string, anonymous bool) Dirs {
	d := Dirs{Memory: memory}
	if _, is := tmpfsOf(tier); is {
		d.tier = tier
	}
	if !anonymous || mayHoldGuests(memory) {
		d.rival = tier
	}
	return d
}

// mayHoldGuests reports whether memory_dir has files with the memory of guests, or cannot be read.
func mayHoldGuests(memory string) bool {
	files, err := sumFiles(memory, func(name string, st *unix.Stat_t) int64 {
		// As vmm/qemu names them. The file of a guest with anonymous memory is empty.
		if st.Size > 0 && (IsShared(name) || strings.HasPrefix(filepath.Ext(name), ".ram")) {
			return 1
		}
		return 0
	})
	return files > 0 || err != nil
}

// commonBytes returns the present size of the tmpfs that holds both guests and tier, or 0 if there is no such limit.
func (d Dirs) commonBytes() int64 {
	if t, is := tmpfsOf(d.rival); is { // it may have been mounted since FindDirs
		if m, _ := tmpfsOf(d.Memory); m.device == t.device {
			return m.bytes
		}
	}
	return 0
}

type tmpfs struct {
	device uint64
	bytes  int64 // 0: no limit
}

// tmpfsOf returns the tmpfs on which dir is or would be created.
func tmpfsOf(dir string) (_ tmpfs, is bool) {
	if dir == "" {
		return tmpfs{}, false
	}
	var file unix.Stat_t
	for errors.Is(unix.Stat(dir, &file), unix.ENOENT) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil || st.Type != unix.TMPFS_MAGIC {
		return tmpfs{}, false
	}
	return tmpfs{file.Dev, int64(st.Blocks) * st.Bsize}, true
}

// sumFiles adds up the sizes of the files below dir. A file with several links counts once. After an error, the sum
// lacks what could not be read.
func sumFiles(dir string, size func(name string, st *unix.Stat_t) int64) (sum int64, failure error) {
	if dir == "" {
		return 0, nil
	}
	seen := map[uint64]bool{}
	_ = filepath.WalkDir(dir+"/", func(path string, entry fs.DirEntry, err error) error { // dir may be a symbolic link
		var st unix.Stat_t
		if err == nil && entry.Type().IsRegular() {
			if err = unix.Lstat(path, &st); err == nil && !seen[st.Ino] {
				seen[st.Ino] = true
				sum += size(entry.Name(), &st)
			}
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			failure = err
		}
		return nil
	})
	return sum, failure
}
