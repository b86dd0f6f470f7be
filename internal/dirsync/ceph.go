package dirsync

import (
	"os"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
)

// onCephFUSE reports whether ceph-fuse has mounted a directory. statfs(2) would be a request to a server.
func onCephFUSE(dir *os.File) bool {
	var st unix.Statx_t
	known := func(fd int) error { return unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st) }
	if rawfd.With(dir, known) != nil || st.Dev_major != 0 { // a mount of FUSE has no device
		return false
	}
	mounts, _ := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) { // without them, readers wait
		is := m.Major == 0 && m.Minor == int(st.Dev_minor)
		return !is, is
	})
	return len(mounts) > 0 && mounts[0].FSType == "fuse.ceph-fuse"
}

// newFor is how long a file counts as new. Sites that purge old files forbid changing their times.
const newFor = time.Minute

// handOver saves the first reader of a new file on another client of CephFS a wait of up to 5 s. The name is durable
// already, so a failure only costs that time.
//
// The writer's client keeps its right to extend a file after close(2). It gives that up when another client looks at
// the file. The metadata server journals this before it answers, but flushes its journal only at its next tick. A
// change that is synced through a read-only descriptor gives the right up, too, and flushes the journal at once. The
// client skips a change to the same value, so this one sets the time of access, as a read would.
func (d osDirectory) handOver(name string) {
	var st unix.Statx_t
	known := func(dir int) error { return unix.Statx(dir, name, unix.AT_STATX_DONT_SYNC, unix.STATX_MTIME, &st) }
	if d.call("stat", name, known) != nil || time.Since(time.Unix(st.Mtime.Sec, 0)) > newFor {
		return
	}
	f, err := d.open(name, unix.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_NOW}, {Nsec: unix.UTIME_OMIT}}
	touch := func(dir int) error { return unix.UtimesNanoAt(dir, name, times, unix.AT_SYMLINK_NOFOLLOW) }
	if d.call("utimes", name, touch) == nil {
		_ = f.Sync()
	}
	_ = f.Close()
}
