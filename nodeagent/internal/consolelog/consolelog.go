// Package consolelog keeps a full disk from taking output out of a console's log unnoticed.
//
// QEMU discards what it cannot append, and tells nobody (qemu_chr_write_log in chardev/char.c). So a log has a reserve:
// disk space that is allocated beyond its end. If half of it is used and cannot be renewed, the log is marked as
// incomplete. The other half takes what a serial port carries between two looks, so the mark precedes the loss.
//
// All state is in the log's inode, because the agent and the data plane both look after it, and either may be down.
package consolelog

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
)

const (
	// maxReserve lasts for seconds, because QEMU makes a system call for each byte.
	maxReserve = 4 << 20
	// mark needs no disk space, and Linux gives it no meaning on a regular file; see inode(7).
	mark = fs.ModeSticky
)

// reserving are the file systems on which SEEK_DATA, which readers use, is known to find new data in allocated space.
var reserving = []int64{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.TMPFS_MAGIC}

// Begin gives a guest that does not run yet an empty log with a reserve. limit is the space that the log may occupy.
// A full disk is no error: it marks the log.
func Begin(path string, limit int64) error {
	info, err := os.Lstat(path)
	if err == nil && info.Size() > 0 {
		err = os.Truncate(path, 0)
	}
	if err == nil && info.Mode()&mark != 0 {
		err = os.Chmod(path, info.Mode()&^mark)
	}
	if err != nil {
		return err
	}
	if err := Guard(path, limit); fault.ClassOf(err) != fault.NoSpace {
		return err
	}
	return nil
}

// Guard renews the reserve of a log, and should be called each second. Its error has the class fault.NoSpace if the
// disk is too full for that.
func Guard(path string, limit int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close() // nothing was written
	fd, reserve := int(f.Fd()), min(maxReserve, limit/4)
	var file unix.Stat_t
	trimmed, _ := unix.Seek(fd, 0, unix.SEEK_DATA) // -1 for an empty file
	if err := unix.Fstat(fd, &file); err != nil {
		return err
	}
	var system unix.Statfs_t
	if err := unix.Fstatfs(fd, &system); err != nil {
		return err
	}
	var left int64
	if slices.Contains(reserving, system.Type) { // others may count replicas and padding as blocks
		left = file.Blocks*512 - (file.Size - max(trimmed, 0))
	}
	if left >= reserve-reserve/8 {
		return nil
	}
	err = allocate(fd, &system, file.Size, reserve)
	if fault.ClassOf(err) == fault.NoSpace && left < reserve/2 {
		return errors.Join(err, Mark(f))
	}
	return err
}

// GuardFirst guards the console among a guest's output files, which is the first. The guest may have none.
func GuardFirst(output []string, limit int64) error {
	if len(output) == 0 {
		return nil
	}
	if err := Guard(output[0], limit); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// allocate reserves space. Where that is impossible, it only checks that the disk has so much.
func allocate(fd int, system *unix.Statfs_t, from, bytes int64) error {
	if slices.Contains(reserving, system.Type) {
		var err error = unix.EINTR
		for errors.Is(err, unix.EINTR) {
			err = unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, from, bytes)
		}
		if !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
	}
	if system.Blocks > 0 && system.Bavail*uint64(system.Frsize) < uint64(bytes) { // some report no size
		return unix.ENOSPC
	}
	return nil
}

// Mark records that a log may lack output, until the next Begin.
func Mark(log *os.File) error {
	info, err := log.Stat()
	if err != nil || info.Mode()&mark != 0 {
		return err
	}
	return log.Chmod(info.Mode() | mark)
}

// Incomplete reports whether a log is marked. Ask after a read, because the answer covers only what was written before.
func Incomplete(log *os.File) (bool, error) {
	info, err := log.Stat()
	return err == nil && info.Mode()&mark != 0, err
}
