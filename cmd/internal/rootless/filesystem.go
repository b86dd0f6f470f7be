package rootless

import (
	"errors"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// kind is the kind of a file system.
type kind int

const (
	unknown kind = iota // the directory cannot be examined
	onDisk
	inMemory
	shared // other machines may have it, too
)

// Magic numbers of file systems that are not part of Linux. Their clients define them, and stat(1) of coreutils knows
// them by these names.
const (
	lustreMagic = 0x0bd00bd0
	gpfsMagic   = 0x47504653
	beegfsMagic = 0x19830326
	panfsMagic  = 0xaad7aaea
	wekafsMagic = 0x18031977
)

func kindOf(dir string) kind {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return unknown
	}
	switch uint32(st.Type) {
	case unix.TMPFS_MAGIC, unix.RAMFS_MAGIC:
		return inMemory
	case unix.NFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.FUSE_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC,
		unix.V9FS_MAGIC, lustreMagic, gpfsMagic, beegfsMagic, panfsMagic, wekafsMagic:
		return shared
	}
	return onDisk
}

// Shared reports whether other machines may have a directory, too. It need not exist yet.
func Shared(dir string) bool {
	for errors.Is(unix.Access(dir, unix.F_OK), unix.ENOENT) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return kindOf(dir) == shared
}
