// Package durable writes and reads the small files of a repository. After a crash, each file
// is either complete or absent.
//
// In an encrypted repository, each file is sealed for its own path, so a file that was moved
// to another path cannot be opened.
package durable

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"

	"fermata/imageio/seal"
	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrMaybeRecorded means that the file system failed while it created a file: the file may
// exist, or may still appear.
var ErrMaybeRecorded = sentinel.Mark("may have been recorded")

// errTaken means that Create found its name in use.
var errTaken = errors.New("name is taken")

// IsTaken reports whether Create failed because another caller had already created the file.
func IsTaken(err error) bool { return errors.Is(err, errTaken) }

// TempSuffix ends the name of a file that is not complete yet.
const TempSuffix = ".tmp"

// tokenBytes is the number of random bytes in a temporary name.
const tokenBytes = 8

// Dir is the directory of a repository.
//
// Concurrency: all methods may be called from any goroutine. The fields are immutable.
type Dir struct {
	FS     vfs.FS
	Path   string
	Domain *seal.Domain // encrypts the records; nil: they are not encrypted
	Names  *Names
}

// Names generates random names, which no other process chooses.
type Names struct {
	mu     sync.Mutex
	random io.Reader // guarded by mu
}

// NewNames returns Names that read their randomness from random.
func NewNames(random io.Reader) *Names { return &Names{random: random} }

// Hex returns n random bytes in hexadecimal digits.
func (s *Names) Hex(n int) (string, error) {
	b := make([]byte, n)
	if _, err := io.ReadFull(s, b); err != nil {
		return "", fmt.Errorf("generate a random name: %w", err)
	}
	return hex.EncodeToString(b), nil
}

// Token returns a random part for a temporary name, which makes the name unique to its
// writer.
func (s *Names) Token() (string, error) { return s.Hex(tokenBytes) }

// IsToken reports whether text has the form of a token.
func IsToken(text string) bool {
	b, err := hex.DecodeString(text)
	return err == nil && len(b) == tokenBytes
}

// Read implements io.Reader.
func (s *Names) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return io.ReadFull(s.random, b)
}

// Ensure creates a directory of the repository, durably. It syncs the parent even if the
// directory exists, because the process that created it may not have done so yet. It also
// creates missing parents inside the repository: tools that copy repositories may have left
// them out while they were empty.
func (d *Dir) Ensure(dir string) error {
	parent := filepath.Dir(dir)
	err := d.Mkdir(dir)
	if errors.Is(err, fs.ErrNotExist) && parent != filepath.Clean(d.Path) && strings.HasPrefix(parent, filepath.Clean(d.Path)+string(filepath.Separator)) {
		if err := d.Ensure(parent); err != nil {
			return err
		}
		err = d.Mkdir(dir)
	}
	if err != nil {
		return err
	}
	return d.FS.SyncDir(parent)
}

// Mkdir creates a directory unless it exists. It does not make the name durable.
func (d *Dir) Mkdir(dir string) error {
	if err := d.FS.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// List returns the names in a directory. A missing directory has none: tools that copy
// repositories may leave out empty directories.
func (d *Dir) List(dir string) ([]string, error) {
	names, err := d.FS.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list: %w", err)
	}
	return names, nil
}

// Write writes a file under the name temp, makes it durable, and then renames it to path,
// durably. Both names are in the same directory. After an error, temp may be left for the
// next clean-up to remove.
func (d *Dir) Write(temp, path string, data []byte) error {
	if err := vfs.WriteFile(d.FS, temp, data); err != nil {
		return err
	}
	if err := d.FS.Rename(temp, path); err != nil {
		return err
	}
	return d.FS.SyncName(path)
}

// Create is the commit point of everything that is decided once. It durably creates a file
// with the given contents, or fails if the name is taken (IsTaken), no matter who created
// that file and when.
//
// The contents are durable before the name appears. link(2) gives the name to exactly one of
// all callers on all nodes. The name is durable before Create returns, even if the file is
// another caller's.
//
// On error: with ErrMaybeRecorded, the file may exist or may still appear. With any other
// error, this call has not created it.
func (d *Dir) Create(dir, temp, name string, data []byte) error {
	tempPath := filepath.Join(dir, temp)
	if err := vfs.WriteFile(d.FS, tempPath, data); err != nil {
		return err
	}
	linkErr := d.FS.Link(tempPath, filepath.Join(dir, name))
	switch {
	case errors.Is(linkErr, fs.ErrExist):
		linkErr = errTaken
	case linkErr != nil:
		linkErr = fmt.Errorf("%w: %w", ErrMaybeRecorded, linkErr)
	}
	// A temporary name that is left does no harm; a sweep removes it.
	_ = d.FS.Remove(tempPath)
	if linkErr != nil && !IsTaken(linkErr) {
		return linkErr
	}
	if err := d.FS.SyncName(filepath.Join(dir, name)); err != nil {
		return fmt.Errorf("%w: %w", ErrMaybeRecorded, err)
	}
	return linkErr
}

// Seal returns the stored form of a record. context identifies the record: a sealed record
// is refused if it is found in another one's place.
func (d *Dir) Seal(context string, record []byte) ([]byte, error) {
	return seal.Record(d.Domain, context, record)
}

// Read returns the record at path that Seal was given. The record has at most max bytes.
//
// On error: damage, frame.ErrNewerFormat, or an error of the file system.
func (d *Dir) Read(path, context string, max int64) ([]byte, error) {
	data, err := vfs.ReadFile(d.FS, path, seal.RecordKind(max).MaxLen())
	if err != nil {
		return nil, err
	}
	return seal.OpenRecord(d.Domain, context, data, max)
}
