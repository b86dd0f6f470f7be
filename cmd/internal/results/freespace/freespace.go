// Package freespace finds out whether results fit into a directory.
package freespace

import (
	"math"
	"os"

	"golang.org/x/sys/unix"

	"fermata/internal/quota"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Check returns an error of the class fault.NoSpace if need exceeds the free space of a directory or a quota.
func Check(path string, need Room) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // only read
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(dir.Fd()), &disk); err != nil {
		return &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	free := Room{math.MaxInt64, math.MaxInt64} // some file systems give no figures
	if disk.Blocks > 0 {
		free.Bytes = int64(min(disk.Bavail, math.MaxInt64/uint64(max(disk.Frsize, 1)))) * disk.Frsize
	}
	if disk.Files > 0 {
		free.Files = int64(min(disk.Ffree, math.MaxInt64))
	}
	if err := need.fitsIn(free, path, "its file system"); err != nil {
		return err
	}
	quotas, err := quota.On(path)
	for _, q := range quotas {
		if err := need.fitsIn(Room{q.Bytes.Left(), q.Files.Left()}, path, "the quota of "+text.Shown(q.Of)); err != nil {
			return err
		}
	}
	return err
}

// Room is an amount of space on a file system.
type Room struct{ Bytes, Files int64 }

func (r Room) fitsIn(free Room, dir, limit string) error {
	switch {
	case r.Bytes > free.Bytes:
		return fault.New(fault.NoSpace, "the results for %s need %s, but %s has room for only %s",
			text.Shown(dir), text.Bytes(r.Bytes), limit, text.Bytes(free.Bytes))
	case r.Files > free.Files:
		return fault.New(fault.NoSpace, "the results for %s need %d new files, but %s has room for only %d",
			text.Shown(dir), r.Files, limit, free.Files)
	}
	return nil
}
