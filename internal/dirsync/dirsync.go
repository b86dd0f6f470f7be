// Package dirsync makes names durable. That is fsync(2) of their directory, except on Lustre: since version 2.16, its
// client asks the metadata server only for regular files. ThroughFiles says what helps there.
//
// BeeGFS also returns at once, and offers a client no other way.
package dirsync

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
)

// Dir makes the names in a directory durable.
func Dir(path string) error { return syncPath(path, "") }

// Name makes the name of a regular file durable, whoever has linked or renamed it. Prefer it to Dir: on Lustre it is
// cheaper, and also holds for a directory that is striped over several servers.
func Name(path string) error { return syncPath(filepath.Dir(path), filepath.Base(path)) }

func syncPath(path, name string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	if err = dir.Sync(); err == nil && onLustre(dir) {
		err = ThroughFiles(osDirectory{dir}, name)
	} else if err == nil && name != "" && onCephFUSE(dir) {
		osDirectory{dir}.handOver(name)
	}
	return errors.Join(err, dir.Close())
}

// OfUser is Dir for an open directory that belongs to a user. It keeps the time of the directory, and accepts a file
// system that syncs no directories. If file is not empty, only that name matters, and no other one appears meanwhile.
func OfUser(dir *os.File, file string) error {
	if err := dir.Sync(); err != nil && !errors.Is(err, unix.EINVAL) {
		return err
	}
	if !onLustre(dir) {
		return nil
	}
	if file != "" {
		_, err := throughExisting(osDirectory{dir}, file)
		return err
	}
	return osDirectory{dir}.syncKeepingTime()
}

// lustreMagic is LL_SUPER_MAGIC of lustre_user.h.
const lustreMagic = 0x0BD00BD0

// onLustre asks the file system only if the kernel knows Lustre, because statfs(2) is a request to a server. In doubt
// it says yes, which only costs time.
func onLustre(dir *os.File) bool {
	if known, err := os.ReadFile("/proc/filesystems"); err == nil && !bytes.Contains(known, []byte("lustre")) {
		return false
	}
	var st unix.Statfs_t
	return rawfd.With(dir, func(fd int) error { return unix.Fstatfs(fd, &st) }) != nil || st.Type == lustreMagic
}

// osDirectory is a Directory of the operating system. It never leaves the directory that was opened.
type osDirectory struct{ *os.File }

func (d osDirectory) syncKeepingTime() error {
	var before unix.Stat_t
	if err := d.call("stat", ".", func(fd int) error { return unix.Fstat(fd, &before) }); err != nil {
		return err
	}
	err := ThroughFiles(d, "")
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, before.Mtim}
	_ = d.call("utimes", ".", func(fd int) error { return unix.UtimesNanoAt(fd, ".", times, 0) }) // only its owner can
	return err
}

func (d osDirectory) call(op, name string, do func(dir int) error) error {
	for {
		switch err := rawfd.With(d.File, do); {
		case err == nil:
			return nil
		case !errors.Is(err, unix.EINTR):
			return &fs.PathError{Op: op, Path: filepath.Join(d.Name(), name), Err: err}
		}
	}
}

func (d osDirectory) open(name string, flags int) (f File, err error) {
	err = d.call("open", name, func(dir int) error {
		fd, err := unix.Openat(dir, name, flags|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0o600)
		if err == nil {
			f = osFile{os.NewFile(uintptr(fd), filepath.Join(d.Name(), name))}
		}
		return err
	})
	return f, err
}

func (d osDirectory) Open(name string) (File, error) {
	var st unix.Stat_t
	err := d.call("stat", name, func(dir int) error { return unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW) })
	if err != nil {
		return nil, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil, &fs.PathError{Op: "open", Path: filepath.Join(d.Name(), name), Err: fs.ErrNotExist}
	}
	return d.open(name, unix.O_RDONLY|unix.O_NONBLOCK)
}

func (d osDirectory) Create(name string) (File, error) {
	return d.open(name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL)
}

func (d osDirectory) Remove(name string) error {
	return d.call("unlink", name, func(dir int) error { return unix.Unlinkat(dir, name, 0) })
}

func (d osDirectory) Names() ([]string, error) { return d.Readdirnames(0) }

type osFile struct{ *os.File }

func (f osFile) SetSameMode() error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeSetgid != 0 { // chmod(2) may clear that bit
		return fs.ErrPermission
	}
	return f.Chmod(info.Mode())
}
