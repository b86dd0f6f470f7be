package lab

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// WatchEnd returns a function that reports whether the lab that now runs in dir has ended, even if dir is gone by then.
// If no lab runs there, that is never. It keeps a file open for as long as the function exists.
func WatchEnd(dir string) (ended func() bool) {
	lock, err := os.Open(filepath.Join(dir, "lock"))
	ended = func() bool {
		return unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB) == nil && unix.Flock(int(lock.Fd()), unix.LOCK_UN) == nil
	}
	if err != nil || ended() {
		return func() bool { return false }
	}
	return ended
}
