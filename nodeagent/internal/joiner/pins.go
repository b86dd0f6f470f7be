package joiner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// copying are file systems that always copy to a reader's memory, unless it asks for direct I/O. FUSE, CephFS and
// Lustre, for example, may choose direct I/O by themselves.
var copying = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "tmpfs", "devtmpfs", "nfs", "nfs4"}

// mayPin reports whether a process has a file from which the kernel may read into pinned pages. Such a write does not
// fault if the page was protected after the pinning. mayPin asks no file system, because that may hang.
func mayPin(pid int) bool {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return true
	}
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	return err != nil || slices.ContainsFunc(open, func(fd fs.DirEntry) bool {
		pins, err := filePins(pid, fd.Name(), mounts)
		return pins || err != nil && !errors.Is(err, fs.ErrNotExist) // it may have been closed
	})
}

func filePins(pid int, fd string, mounts []*mountinfo.Info) (bool, error) {
	path, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%s", pid, fd))
	if err != nil || !strings.HasPrefix(path, "/") || strings.HasPrefix(path, "/memfd:") {
		return false, err
	}
	info, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%s", pid, fd))
	if err != nil {
		return false, err
	}
	var pos, flags, mount int // proc_pid_fdinfo(5)
	if _, err := fmt.Sscanf(string(info), "pos: %d\nflags: %o\nmnt_id: %d", &pos, &flags, &mount); err != nil {
		return false, err
	}
	copies := flags&unix.O_DIRECT == 0 && slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool {
		return m.ID == mount && slices.Contains(copying, m.FSType)
	})
	return flags&unix.O_ACCMODE != unix.O_WRONLY && !copies, nil
}
