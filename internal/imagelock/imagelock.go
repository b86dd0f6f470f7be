// Package imagelock keeps QEMU and its tools from writing to a disk image that somebody reads.
package imagelock

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
)

// ErrWriter says that somebody may write to an image.
var ErrWriter = errors.New("QEMU or one of its tools has opened it for writing")

// QEMU holds a shared lock on one byte of an image for each permission that it uses, and on another one for each
// that it denies to others (raw_apply_lock_bytes in block/file-posix.c).
const (
	uses, denies        = 100, 200
	read, write, resize = 0, 1, 3
)

// Read takes the locks of a QEMU that only reads the image. They belong to the open file, so they last until all
// processes have closed their copies of its descriptor (F_OFD_SETLK in fcntl(2)).
//
// Read does nothing where locks do not work. Lustre with noflock then answers ENOSYS, NFS without its lock manager
// ENOLCK, and others EOPNOTSUPP or EINVAL.
//
// On error: ErrWriter, or the file is closed.
func Read(image syscall.Conn) error {
	return rawfd.With(image, func(fd int) error {
		for _, at := range []int64{uses + read, denies + write, denies + resize} {
			err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: at, Len: 1})
			if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
				return ErrWriter
			}
			if err != nil {
				return nil
			}
		}
		for _, at := range []int64{denies + read, uses + write, uses + resize} {
			other := unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: 1}
			if unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, &other) == nil && other.Type != unix.F_UNLCK {
				return ErrWriter
			}
		}
		return nil
	})
}
