package repo

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/internal/dirsync"
	"fermata/protocol/fault"
)

// writeWhole creates a file that appears at path only when it is complete and durable. It
// never replaces an existing file. write gets a temporary file named path.part. If a process
// is killed and leaves that file behind, the next call replaces it.
func writeWhole(path string, write func(io.Writer) error) error {
	return writeWholeFile(path, func(f *os.File) error { return write(f) })
}

// writeWholeFile is like writeWhole, for content that is not written from front to back.
func writeWholeFile(path string, write func(*os.File) error) error {
	if err := checkAbsent(path); err != nil {
		return err
	}
	return writePart(path, write, publish)
}

// replaceWhole is like writeWholeFile, but replaces the file old, and keeps its owner and mode. Symbolic
// links to it stay valid.
func replaceWhole(old *os.File, write func(*os.File) error) error {
	path, err := filepath.EvalSymlinks(old.Name())
	if err != nil {
		return err
	}
	info, err := old.Stat()
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	return writePart(path, func(f *os.File) error {
		if err := errors.Join(f.Chown(int(owner.Uid), int(owner.Gid)), f.Chmod(info.Mode().Perm())); err != nil {
			return fault.Wrap(fault.Denied, err, "keep the owner and mode of %s", path)
		}
		return write(f)
	}, func(temp, path string) error {
		if !isSame(old, path) {
			return fault.New(fault.Busy, "somebody else has replaced %s meanwhile", path)
		}
		return os.Rename(temp, path)
	})
}

// writePart writes path.part, and lets publish give it its name once it is durable.
func writePart(path string, write func(*os.File) error, publish func(temp, path string) error) (err error) {
	temp := path + ".part"
	f, err := openPart(temp)
	if err != nil {
		return err
	}
	defer func() { // remove before unlocking, so as not to remove another process's file
		if isSame(f, temp) {
			err = errors.Join(err, os.Remove(temp))
		}
		err = errors.Join(err, f.Close())
	}()
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err != nil {
		return err
	}
	if !isSame(f, temp) { // on some file systems, the lock of one machine is none for another
		return fault.New(fault.Busy, "another command has removed or replaced %s", temp)
	}
	if err := publish(temp, path); err != nil {
		return err
	}
	return dirsync.Name(path)
}

func checkAbsent(path string) error {
	switch _, err := os.Lstat(path); {
	case err == nil:
		return errTakenFile(path)
	case !errors.Is(err, fs.ErrNotExist):
		return fault.Wrap(fault.Invalid, err, "")
	}
	return nil
}

func errTakenFile(path string) error {
	return fault.New(fault.Exists, "%s exists already; choose another name, or remove it", path)
}

// openPart creates the temporary file anew, and locks it against other processes. The
// kernel drops the lock when its process ends (flock(2)). On a file system without locks,
// a second export to the same file makes the first fail.
func openPart(temp string) (*os.File, error) {
	for {
		f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		found := errors.Is(err, fs.ErrExist)
		if found {
			if f, err = os.OpenFile(temp, os.O_WRONLY|unix.O_NOFOLLOW, 0); errors.Is(err, fs.ErrNotExist) {
				continue
			}
		}
		if err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "")
		}
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errors.Join(fault.New(fault.Busy, "%s is being written by another command", temp), f.Close())
		}
		// It may be another user's, or a second name of an export whose writer was killed after publish.
		if found && isSame(f, temp) {
			if err := os.Remove(temp); err != nil {
				return nil, errors.Join(fault.Wrap(fault.Invalid, err, ""), f.Close())
			}
		}
		if isSame(f, temp) {
			return f, nil
		}
		if err := f.Close(); err != nil { // its writer removed it after we had opened it: try again
			return nil, err
		}
	}
}

// isSame reports whether name still refers to the open file f.
func isSame(f *os.File, name string) bool {
	open, err := f.Stat()
	if err != nil {
		return false
	}
	named, err := os.Lstat(name)
	return err == nil && os.SameFile(open, named)
}

// publish gives the file temp the name path, unless path exists.
func publish(temp, path string) error {
	err := os.Link(temp, path) // unlike rename(2), link(2) never replaces a file
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrExist):
		return errTakenFile(path)
	case !errors.Is(err, syscall.EPERM) && !errors.Is(err, syscall.EOPNOTSUPP) && !errors.Is(err, syscall.ENOSYS):
		return fmt.Errorf("rename the temporary file: %w", err)
	}
	// The file system has no hard links.
	if unix.Renameat2(unix.AT_FDCWD, temp, unix.AT_FDCWD, path, unix.RENAME_NOREPLACE) == nil {
		return nil
	}
	// Reserve the name with an empty file, and replace that.
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return errTakenFile(path)
	}
	if err == nil {
		err = f.Close()
	}
	if err == nil {
		err = os.Rename(temp, path)
	}
	if err != nil {
		return fmt.Errorf("rename the temporary file: %w", err)
	}
	return nil
}
