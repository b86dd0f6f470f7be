package vfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/internal/dirsync"
	"fermata/internal/rawfd"
)

// OS is the file system of the operating system.
type OS struct {
	// Direct makes large writes and ReadOnce bypass the page cache (O_DIRECT of open(2)), so
	// that checkpoints do not take memory from the guests. Files are used as usual where the
	// file system or the alignment does not allow it.
	Direct bool
}

var _ FS = OS{}

const (
	filePerm = 0o640 // images contain guest memory, so others have no access
	dirPerm  = 0o750
)

func (o OS) Create(name string) (File, error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_RDWR, filePerm)
	if err != nil {
		return nil, err
	}
	return &osFile{File: blocking(f), mayDirect: o.Direct}, nil
}

// blocking keeps Close from waiting for an operation that hangs. It would on FUSE, whose files Go adds to its poller.
func blocking(f *os.File) *os.File {
	f.Fd() // it also ends the non-blocking mode
	return f
}

// osFile is a file that is being written.
type osFile struct {
	*os.File
	mayDirect bool  // immutable
	reserved  int64 // bytes reserved by Preallocate

	mu      sync.Mutex
	direct  bool  // guarded by mu; O_DIRECT is set
	cached  bool  // guarded by mu; it will not be set again
	written int64 // guarded by mu; end of the bytes written so far
}

func (f *osFile) Write(p []byte) (int, error) { return f.WriteAt(p, f.end()) }

func (f *osFile) end() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.written
}

func (f *osFile) setDirect(on bool) error {
	return os.NewSyscallError("fcntl", rawfd.With(f, func(fd int) error {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if err != nil {
			return err
		}
		if flags &^= unix.O_DIRECT; on {
			flags |= unix.O_DIRECT
		}
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags)
		return err
	}))
}

// Preallocate implements Preallocator.
func (f *osFile) Preallocate(bytes int64) error {
	err := rawfd.With(f, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, bytes) })
	switch {
	case err == nil:
		f.reserved = bytes
		return nil
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOSYS):
		return nil
	default:
		return &os.PathError{Op: "fallocate", Path: f.Name(), Err: err}
	}
}

func (f *osFile) Close() error {
	var err error
	if end := f.end(); f.reserved > end { // free the blocks after the end of the file
		err = f.Truncate(end)
	}
	return errors.Join(err, f.File.Close())
}

func (o OS) Open(name string) (File, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	if o.Direct {
		return &directReader{File: blocking(f)}, nil
	}
	return f, nil
}

func (OS) Link(oldName, newName string) error {
	if err := sameDir(oldName, newName); err != nil {
		return err
	}
	return os.Link(oldName, newName)
}

func (OS) Rename(oldName, newName string) error {
	if err := sameDir(oldName, newName); err != nil {
		return err
	}
	return os.Rename(oldName, newName)
}

// Remove calls unlink(2), because os.Remove would also remove a directory.
func (OS) Remove(name string) error {
	for {
		err := syscall.Unlink(name)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil {
			return &os.PathError{Op: "unlink", Path: name, Err: err}
		}
		return nil
	}
}

// RemoveDir calls rmdir(2), because os.Remove would also remove a file.
func (OS) RemoveDir(name string) error {
	for {
		switch err := syscall.Rmdir(name); {
		case err == nil:
			return nil
		case !errors.Is(err, syscall.EINTR):
			return &os.PathError{Op: "rmdir", Path: name, Err: err}
		}
	}
}

func (OS) Mkdir(name string) error { return os.Mkdir(name, dirPerm) }

func (OS) SyncDir(name string) error { return dirsync.Dir(name) }

// SyncName implements FS.
func (OS) SyncName(name string) error { return dirsync.Name(name) }

// Truncate implements FS.
func (OS) Truncate(name string, size int64) error {
	f, err := os.OpenFile(name, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	if err = f.Truncate(size); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func (OS) List(name string) ([]string, error) {
	entries, err := os.ReadDir(name)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil
}

func (OS) Stat(name string) (Info, error) {
	fi, err := os.Stat(name)
	if err != nil {
		return Info{}, err
	}
	links := int(fi.Sys().(*syscall.Stat_t).Nlink)
	return Info{Size: fi.Size(), IsDir: fi.IsDir(), Modified: fi.ModTime(), Links: links}, nil
}

// sameDir returns an error unless both names are in one directory. So a single
// SyncDir makes every change durable.
func sameDir(oldName, newName string) error {
	if filepath.Dir(oldName) != filepath.Dir(newName) {
		return fmt.Errorf("%s and %s: %w", oldName, newName, syscall.EXDEV)
	}
	return nil
}

// OpenFD calls open(2) until no signal interrupts it, which happens on FUSE despite SA_RESTART.
func OpenFD(path string, flags int) (int, error) {
	for {
		if fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0); !errors.Is(err, unix.EINTR) {
			return fd, err
		}
	}
}
