package spill

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// zfsMagic is ZFS_SUPER_MAGIC of OpenZFS, which Linux's headers lack.
const zfsMagic = 0x2fc12fc1

// diskSystems are the file systems that lie on a disk. In memory, spilling would take what guests need, and on a
// network it would compete with the repository. An overlay may be either.
var diskSystems = []int64{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, zfsMagic,
}

// checkBudget is how long Check waits for the file system.
const checkBudget = 3 * time.Second

// Check returns why a directory is no place for a Disk, or nil and the number of its device.
func Check(dir string) (device uint64, _ error) { return checkWith(dir, check) }

func checkWith(dir string, check func(string) (uint64, error)) (device uint64, _ error) {
	var found uint64
	answer := make(chan error, 1)
	go func() {
		var err error
		found, err = check(dir)
		answer <- err
	}()
	select {
	case err := <-answer:
		return found, err
	case <-time.After(checkBudget):
		return 0, fmt.Errorf("%s has not answered within %s", dir, checkBudget)
	}
}

func check(dir string) (device uint64, _ error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if !slices.Contains(diskSystems, fs.Type) {
		return 0, fmt.Errorf("%s is not on a local disk with ext4, XFS, Btrfs, F2FS or ZFS", dir)
	}
	f, err := create(dir)
	if err != nil {
		return 0, err
	}
	var st unix.Stat_t
	err = unix.Fstat(int(f.Fd()), &st)
	return st.Dev, errors.Join(err, f.Close())
}

// create makes a file that can never get a name, and that takes no page cache.
func create(dir string) (*os.File, error) {
	return os.OpenFile(dir, unix.O_TMPFILE|os.O_EXCL|os.O_RDWR|unix.O_DIRECT, 0o600)
}
