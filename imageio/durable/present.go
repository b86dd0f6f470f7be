package durable

import (
	"errors"
	"io/fs"
	"path/filepath"

	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrAway means that the repository is no longer where it was opened: its file system
// is not mounted any more, or the directory was moved. Nothing in it is damaged.
var ErrAway = sentinel.New("unavailable", "the repository is not there; is its file system mounted?")

// Present wraps fsys, the file system of a repository. record is the path of the
// repository's record. If a file is missing and the record is missing too, operations
// return ErrAway instead of fs.ErrNotExist.
func Present(fsys vfs.FS, record string) vfs.FS { return present{fsys, &Identity{path: record}} }

// present distinguishes a missing file from a missing repository. In an empty mount
// point every file is missing, and missing packs would count as damage.
type present struct {
	vfs.FS
	id *Identity
}

// do calls op, and believes that a file is missing only if it is so before and after a look that finds the repository.
// The file system may have been mounted again just before that look.
func (p present) do(op func() error) error {
	if err := op(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := p.id.glance(p.FS); err != nil {
		return err
	}
	return op()
}

// add is do for an op that creates name. In the top directory, that would also succeed in an empty mount point.
func (p present) add(name string, op func() error) error {
	if filepath.Dir(name) == filepath.Dir(p.id.path) {
		if err := p.id.glance(p.FS); err != nil {
			return err
		}
	}
	return p.do(op)
}

// Create implements vfs.FS.
func (p present) Create(name string) (f vfs.File, err error) {
	err = p.add(name, func() error {
		f, err = p.FS.Create(name)
		return err
	})
	return f, err
}

// Open implements vfs.FS.
func (p present) Open(name string) (f vfs.File, err error) {
	err = p.do(func() error {
		f, err = p.FS.Open(name)
		return err
	})
	return f, err
}

// Link implements vfs.FS.
func (p present) Link(oldName, newName string) error {
	return p.do(func() error { return p.FS.Link(oldName, newName) })
}

// Rename implements vfs.FS.
func (p present) Rename(oldName, newName string) error {
	return p.do(func() error { return p.FS.Rename(oldName, newName) })
}

// Remove implements vfs.FS.
func (p present) Remove(name string) error {
	return p.do(func() error { return p.FS.Remove(name) })
}

// RemoveDir implements vfs.FS.
func (p present) RemoveDir(name string) error {
	return p.do(func() error { return p.FS.RemoveDir(name) })
}

// Mkdir implements vfs.FS.
func (p present) Mkdir(name string) error {
	return p.add(name, func() error { return p.FS.Mkdir(name) })
}

// SyncDir implements vfs.FS.
func (p present) SyncDir(name string) error {
	return p.do(func() error { return p.FS.SyncDir(name) })
}

// SyncName implements vfs.FS.
func (p present) SyncName(name string) error {
	return p.do(func() error { return p.FS.SyncName(name) })
}

// Truncate implements vfs.FS.
func (p present) Truncate(name string, size int64) error {
	return p.do(func() error { return p.FS.Truncate(name, size) })
}

// List implements vfs.FS.
func (p present) List(name string) (names []string, err error) {
	err = p.do(func() error {
		names, err = p.FS.List(name)
		return err
	})
	return names, err
}

// Stat implements vfs.FS.
func (p present) Stat(name string) (info vfs.Info, err error) {
	err = p.do(func() error {
		info, err = p.FS.Stat(name)
		return err
	})
	return info, err
}
