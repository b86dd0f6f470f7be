package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/sparse"
	"fermata/cmd/internal/view"
	"fermata/imageio/basefile"
	"fermata/internal/dirsync"
	"fermata/protocol/fault"
)

// baseDir is the directory that receives the base images of an export. A file is named after its content, so the
// export chooses no path, and a node finds the file without reading others.
type baseDir struct {
	path      string // absolute
	verifying func(done, total int64)
	files     []view.ImportedBase // those that put has stored or kept
}

// put makes sure that the directory has a file, durably. It calls fill unless the file is there.
func (d *baseDir) put(ctx context.Context, f basefile.File, fill func(io.WriterAt) error) error {
	if err := makePrivateDir(d.path); err != nil {
		return fault.Wrap(fault.Invalid, err, "")
	}
	path := filepath.Join(d.path, f.ContentName())
	err := writeWholeFile(path, func(file *os.File) error {
		if err := fill(sparse.Writer{To: file}); err != nil {
			return err
		}
		return file.Truncate(f.Size)
	})
	present := fault.ClassOf(err) == fault.Exists
	switch {
	case present:
		err = d.keep(ctx, path, f)
	case err == nil:
		err = os.Chmod(path, 0o400) // only now, because the next import opens a leftover .part for writing
	}
	if err == nil {
		d.files = append(d.files, view.OfImportedBase(f, path, present))
	}
	return err
}

// keep checks that the file at path has the content of f, and makes it durable: its writer may not have done so.
func (d *baseDir) keep(ctx context.Context, path string, f basefile.File) (err error) {
	other := fault.New(fault.Exists, "%s exists with other content; remove it, or choose another directory", path)
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Size() != f.Size {
		return other
	}
	file, err := os.Open(path)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "")
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	sum, buf := sha256.New(), make([]byte, 1<<20)
	for off := int64(0); off < f.Size; off += int64(len(buf)) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		n, err := io.CopyBuffer(sum, io.NewSectionReader(file, off, int64(len(buf))), buf)
		if err != nil {
			return err
		}
		d.verifying(off+n, f.Size)
	}
	if [sha256.Size]byte(sum.Sum(nil)) != f.SHA256 {
		return other
	}
	return errors.Join(file.Sync(), dirsync.Name(path))
}

// makePrivateDir creates a directory and its parents, durably. Those that exist keep their modes.
func makePrivateDir(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := filepath.Dir(path)
	if err := makePrivateDir(parent); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return dirsync.Dir(parent)
}
