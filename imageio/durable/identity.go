package durable

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"

	"fermata/imageio/damage"
	"fermata/imageio/vfs"
)

// Identity is the file that makes a directory a repository, as it was when the repository was opened.
type Identity struct {
	Record []byte // its contents; nil: any will do

	path  string
	limit int64
	info  atomic.Pointer[vfs.Info] // of the file, when it last had these contents
}

// ReadIdentity reads that file, which has at most limit bytes.
func ReadIdentity(fsys vfs.FS, path string, limit int64) (id *Identity, err error) {
	id = &Identity{path: path, limit: limit}
	info, err := fsys.Stat(path)
	if err != nil {
		return nil, err
	}
	id.info.Store(&info)
	if id.Record, err = vfs.ReadFile(fsys, path, limit); err != nil {
		return nil, err
	}
	return id, nil
}

// Guard is like Present, and also returns ErrAway if the directory has become another repository.
func (id *Identity) Guard(fsys vfs.FS) vfs.FS { return present{fsys, id} }

// Check reads the file again, and returns an error unless the repository is still there.
func (id *Identity) Check(fsys vfs.FS) error {
	record, err := vfs.ReadFile(fsys, id.path, id.limit)
	if err == nil && !bytes.Equal(record, id.Record) {
		return fmt.Errorf("%w (%s is now that of another repository; to use that, restart this program)", ErrAway, id.path)
	}
	return id.unreachable(fsys, err)
}

// glance is like Check, but does not read a file that looks unchanged.
func (id *Identity) glance(fsys vfs.FS) error {
	info, err := fsys.Stat(id.path)
	if err != nil || id.Record == nil {
		return id.unreachable(fsys, err)
	}
	if known := id.info.Load(); info.Size == known.Size && info.Modified.Equal(known.Modified) {
		return nil
	}
	if err = id.Check(fsys); err == nil { // it has been renewed
		id.info.Store(&info)
	}
	return err
}

// unreachable replaces those errors of the file by ErrAway that callers would take for a statement about other files.
func (id *Identity) unreachable(fsys vfs.FS, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := fsys.Stat(filepath.Join(filepath.Dir(id.path), "packs")); err == nil { // no empty mount point
			return RecordLost(ErrAway)
		}
	}
	if errors.Is(err, fs.ErrNotExist) || damage.Shows(err) {
		return fmt.Errorf("%w (%v)", ErrAway, err)
	}
	return err
}
