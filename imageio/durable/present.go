package durable

import (
	"errors"
	"fmt"
	"io/fs"

	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrAway means that the repository is no longer where it was opened: its file system
// is not mounted any more, or the directory was moved. Nothing in it is damaged.
var ErrAway = sentinel.New("unavailable", "the repository is not there; is its file system mounted?")

// Present wraps fsys, the file system of a repository. record is the path of the
// repository's record. If a file is missing and the record is missing too, operations
// return ErrAway instead of fs.ErrNotExist.
func Present(fsys vfs.FS, record string) vfs.FS { return present{fsys, record} }

// present distinguishes a missing file from a missing repository. In an empty mount
// point every file is missing, and missing packs would count as damage.
type present struct {
	vfs.FS
	record string // path of the file that makes a directory a repository
}

// checked returns ErrAway if err says that a file is missing and the repository's
// record is missing too. Otherwise it returns err.
func (p present) checked(err error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, look := p.FS.Stat(p.record); errors.Is(look, fs.ErrNotExist) {
		return fmt.Errorf("%w (%v)", ErrAway, err) // not wrapped: the file may well exist
	}
	return err
}

// Create implements vfs.FS.
func (p present) Create(name string) (vfs.File, error) {
	f, err := p.FS.Create(name)
	return f, p.checked(err)
}

// Open implements vfs.FS.
func (p present) Open(name string) (vfs.File, error) {
	f, err := p.FS.Open(name)
	return f, p.checked(err)
}

// Link implements vfs.FS.
func (p present) Link(oldName, newName string) error { return p.checked(p.FS.Link(oldName, newName)) }

// Rename implements vfs.FS.
func (p present) Rename(oldName, newName string) error {
	return p.checked(p.FS.Rename(oldName, newName))
}

// Remove implements vfs.FS.
func (p present) Remove(name string) error { return p.checked(p.FS.Remove(name)) }

// RemoveDir implements vfs.FS.
func (p present) RemoveDir(name string) error { return p.checked(p.FS.RemoveDir(name)) }

// Mkdir implements vfs.FS.
func (p present) Mkdir(name string) error { return p.checked(p.FS.Mkdir(name)) }

// SyncDir implements vfs.FS.
func (p present) SyncDir(name string) error { return p.checked(p.FS.SyncDir(name)) }

// List implements vfs.FS.
func (p present) List(name string) ([]string, error) {
	names, err := p.FS.List(name)
	return names, p.checked(err)
}

// Stat implements vfs.FS.
func (p present) Stat(name string) (vfs.Info, error) {
	info, err := p.FS.Stat(name)
	return info, p.checked(err)
}
