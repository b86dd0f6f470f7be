package spill

import (
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// zfsMagic is ZFS_SUPER_MAGIC of OpenZFS, which Linux's headers lack.
const zfsMagic = 0x2fc12fc1

// diskSystems are the file systems that lie on a disk. In memory, spilling would take what guests need, and on a
// network it would compete with the repository. An overlay may be either.
var diskSystems = []int64{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, zfsMagic,
}

// Check returns why a directory is no place for a Disk, or nil.
func Check(dir string) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if !slices.Contains(diskSystems, fs.Type) {
		return fmt.Errorf("%s is not on a local disk with ext4, XFS, Btrfs, F2FS or ZFS", dir)
	}
	f, err := create(dir)
	if err != nil {
		return err
	}
	return f.Close()
}

// create makes a file that can never get a name, and that takes no page cache.
func create(dir string) (*os.File, error) {
	return os.OpenFile(dir, unix.O_TMPFILE|os.O_EXCL|os.O_RDWR|unix.O_DIRECT, 0o600)
}
