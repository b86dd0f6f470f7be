// Package mounts gives a container its bound files, volumes and file systems in memory. It runs when the image is the
// root, so that links lead where they do for the program.
package mounts

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// maxLinks is MAXSYMLINKS of Linux.
const maxLinks = 40

// Attach mounts all, each after those that contain it, and leaves them writable. Binds and volumes are kept in a store.
// Those that it lacks come from the image, or from the disk with the bound files.
//
// Preconditions: nothing else makes files meanwhile, because it changes the umask.
func Attach(all []plan.Mount, store, bindsDisk string) error {
	defer unix.Umask(unix.Umask(0)) // so that no power cut comes between making a file and giving it its mode
	if err := fill(store, all, bindsDisk); err != nil {
		return err
	}
	byDepth := func(a, b plan.Mount) int { return strings.Count(a.Target, "/") - strings.Count(b.Target, "/") }
	for _, m := range slices.SortedStableFunc(slices.Values(all), byDepth) {
		if err := attach(m, store); err != nil {
			return fmt.Errorf("mount %s: %w", m.Target, err)
		}
	}
	return nil
}

func attach(m plan.Mount, store string) error {
	if m.Type == plan.Tmpfs {
		return attachTmpfs(m)
	}
	source := filepath.Join(store, m.Name)
	if part, err := os.Readlink(source); err == nil { // of another bind, through which the program may have removed it
		_ = os.MkdirAll(filepath.Join(store, part), 0o755) // as Docker does; it fails for a file that is there
	}
	var is, point unix.Stat_t
	if err := unix.Stat(source, &is); err != nil {
		return err
	}
	if err := cmp.Or(provide(m.Target, is.Mode&unix.S_IFMT|0o755, maxLinks), unix.Stat(m.Target, &point)); err != nil {
		return err
	}
	if isDirectory(is.Mode) != isDirectory(point.Mode) {
		return errors.New("a directory cannot take the place of a file, nor a file that of a directory")
	}
	return unix.Mount(source, m.Target, "", unix.MS_BIND, "")
}

func isDirectory(mode uint32) bool { return mode&unix.S_IFMT == unix.S_IFDIR }

// attachTmpfs keeps the mode of a directory that exists, as runc does.
func attachTmpfs(m plan.Mount) error {
	var point unix.Stat_t
	if err := cmp.Or(provide(m.Target, unix.S_IFDIR|0o1777, maxLinks), unix.Stat(m.Target, &point)); err != nil {
		return err
	}
	options := fmt.Sprintf("mode=%o", point.Mode&0o7777)
	if m.SizeBytes > 0 {
		options += fmt.Sprint(",size=", m.SizeBytes)
	}
	if err := unix.Mount("tmpfs", m.Target, "tmpfs", flagsOf(m), options); err != nil {
		return err
	}
	return adjust(m.Target, m)
}

func flagsOf(m plan.Mount) uintptr {
	switch {
	case m.Type != plan.Tmpfs:
		return 0
	case m.Exec:
		return unix.MS_NOSUID | unix.MS_NODEV
	}
	return unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
}

// provide makes what a path leads to if that is missing, also behind links.
func provide(path string, mode uint32, links int) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) || links == 0 {
		return err
	}
	if err := provide(filepath.Dir(path), unix.S_IFDIR|0o755, links); err != nil {
		return err
	}
	dir, err := filepath.EvalSymlinks(filepath.Dir(path))
	if err != nil {
		return err
	}
	switch target, noLink := os.Readlink(path); {
	case noLink == nil && filepath.IsAbs(target):
		return provide(filepath.Clean(target), mode, links-1)
	case noLink == nil:
		return provide(filepath.Join(dir, target), mode, links-1)
	case isDirectory(mode):
		return unix.Mkdir(path, mode)
	}
	return unix.Mknod(path, mode, 0)
}

// adjust gives a file the owner and the mode that a mount names.
func adjust(path string, m plan.Mount) error {
	if m.UID != nil || m.GID != nil {
		unchanged := new(^uint32(0))
		if err := os.Chown(path, int(*cmp.Or(m.UID, unchanged)), int(*cmp.Or(m.GID, unchanged))); err != nil {
			return err
		}
	}
	if m.Mode == nil {
		return nil
	}
	return unix.Chmod(path, *m.Mode)
}

// Protect makes those read-only that should be. It leaves the mounts inside them as they are.
func Protect(all []plan.Mount) error {
	for _, m := range all {
		if !m.ReadOnly {
			continue
		}
		if err := unix.Mount("", m.Target, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|flagsOf(m), ""); err != nil {
			return fmt.Errorf("make %s read-only: %w", m.Target, err)
		}
	}
	return nil
}
