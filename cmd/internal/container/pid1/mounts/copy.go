package mounts

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// copier copies a tree as "cp -a" does. It knows the first copy of each file with several names, by device and inode.
type copier map[[2]uint64]string

func (c copier) copy(from, to string) (err error) {
	var st unix.Stat_t
	if err := unix.Lstat(from, &st); err != nil {
		return fmt.Errorf("look at %s: %w", from, err)
	}
	if id := [2]uint64{st.Dev, st.Ino}; st.Nlink > 1 && !isDirectory(st.Mode) {
		if first, copied := c[id]; copied {
			return os.Link(first, to)
		}
		c[id] = to
	}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		err = c.copyDirectory(from, to)
	case unix.S_IFREG:
		err = copyContent(from, to)
	case unix.S_IFLNK:
		var target string
		if target, err = os.Readlink(from); err == nil {
			err = os.Symlink(target, to)
		}
	default:
		err = unix.Mknod(to, st.Mode, int(st.Rdev))
	}
	if err != nil {
		return err
	}
	// The owner comes first, because changing it clears setuid bits and capabilities.
	if err = os.Lchown(to, int(st.Uid), int(st.Gid)); st.Mode&unix.S_IFMT != unix.S_IFLNK {
		err = cmp.Or(err, unix.Chmod(to, st.Mode&0o7777), copyAttributes(from, to))
	}
	return cmp.Or(err, unix.UtimesNanoAt(unix.AT_FDCWD, to, []unix.Timespec{st.Atim, st.Mtim}, unix.AT_SYMLINK_NOFOLLOW))
}

func (c copier) copyDirectory(from, to string) error {
	entries, err := os.ReadDir(from)
	if err := cmp.Or(err, os.MkdirAll(to, 0o700)); err != nil {
		return err
	}
	for _, e := range entries {
		if err := c.copy(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func copyContent(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }() // only read
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

func copyAttributes(from, to string) error {
	if size, err := unix.Listxattr(from, nil); errors.Is(err, unix.ENOTSUP) || err == nil && size == 0 {
		return nil
	}
	buffer := make([]byte, 64<<10) // XATTR_SIZE_MAX and XATTR_LIST_MAX
	size, err := unix.Listxattr(from, buffer)
	if err != nil {
		return fmt.Errorf("list the attributes of %s: %w", from, err)
	}
	for name := range strings.FieldsFuncSeq(string(buffer[:size]), func(r rune) bool { return r == 0 }) {
		if size, err = unix.Getxattr(from, name, buffer); err == nil {
			err = unix.Setxattr(to, name, buffer[:size], 0)
		}
		if err != nil && !errors.Is(err, unix.ENOTSUP) {
			return fmt.Errorf("copy the attribute %s of %s: %w", name, from, err)
		}
	}
	return nil
}
