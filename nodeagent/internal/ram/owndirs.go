package ram

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// OwnDirs are the directories of an ordinary user that lead to memory_dir. When the user logs out, logind removes them
// from /dev/shm (RemoveIPC in logind.conf(5)). Running guests keep their memory, but new ones need the directories.
//
// Concurrency: safe for use by several goroutines.
type OwnDirs struct {
	paths []string // from the top down; immutable

	mu    sync.Mutex
	found []fs.FileInfo // of paths, or nil before they are locked; guarded by mu
	held  []*os.File    // guarded by mu
}

// ClaimOwnDirs finds and locks those of a memory_dir that exists. Root has no such directories. On error, the caller
// must still call Close.
func ClaimOwnDirs(memory string) (*OwnDirs, error) {
	d := &OwnDirs{}
	home, _ := tmpfsOf(memory)
	for dir := filepath.Clean(memory); os.Geteuid() != 0 && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		var st, parent unix.Stat_t
		if unix.Lstat(dir, &st) != nil || unix.Stat(filepath.Dir(dir), &parent) != nil || parent.Dev != home.device {
			break
		}
		if isOwn(dir) {
			d.paths, d.found = slices.Insert(d.paths, 0, dir), append(d.found, nil)
		} else if st.Uid != 0 && int(st.Uid) != os.Geteuid() && parent.Mode&0o002 != 0 {
			return d, fmt.Errorf("%s belongs to another user", dir)
		}
	}
	return d, d.Renew()
}

func isOwn(dir string) bool {
	var st unix.Stat_t
	return unix.Lstat(dir, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR && int(st.Uid) == os.Geteuid()
}

// Renew makes the directories again if they are gone. It refuses those that another user has made meanwhile. Each
// has a shared lock until Close, which keeps the user's other jobs from taking it for a leftover.
func (d *OwnDirs) Renew() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, dir := range d.paths {
		if now, err := os.Lstat(dir); err == nil && os.SameFile(now, d.found[i]) && isOwn(dir) {
			continue
		}
		if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if !isOwn(dir) {
			return fmt.Errorf("%s was removed, and another user has taken its name", dir)
		}
		f, err := os.Open(dir)
		if err != nil {
			return err
		}
		d.held = append(d.held, f)
		if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
			return &fs.PathError{Op: "lock", Path: dir, Err: err}
		}
		if d.found[i], err = f.Stat(); err != nil {
			return err
		}
	}
	return nil
}

// Close drops the locks.
func (d *OwnDirs) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, f := range d.held {
		_ = f.Close() // nothing was written
	}
	d.held = nil
}
