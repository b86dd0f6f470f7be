// Package basefile describes base images that stay outside the repository. A checkpoint need not
// store a page that such a file contains: it can refer to the page instead. A Table says which
// pages a file contains, and a Finder opens the file for a reader.
//
// Nothing here vouches for the bytes of a file. Readers verify each page by its hash.
package basefile

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// File identifies a file by its content.
type File struct {
	Size   int64
	SHA256 [sha256.Size]byte
	Path   string // where a node has seen it; only a hint, and not to be trusted
}

func (f File) String() string {
	path := f.Path
	if !strconv.CanBackquote(path) {
		path = strconv.Quote(path)
	}
	return fmt.Sprintf("base image %s (%d bytes, SHA-256 %x)", path, f.Size, f.SHA256)
}

// ContentName returns the name that an import gives the file, and for which a node looks first.
func (f File) ContentName() string { return hex.EncodeToString(f.SHA256[:]) }

// ErrUnusable says that this machine cannot read pages from a base image: the file is missing, has
// changed, or does not answer. That is never damage of the repository.
var ErrUnusable = sentinel.New("mismatch", "the checkpoint needs a file outside the repository")

// ErrChanged accompanies ErrUnusable if the file is there, but has other content.
var ErrChanged = sentinel.Mark("it has changed")

// Unusable returns ErrUnusable for f. Of other causes than ErrChanged it keeps only the text, so
// that nobody mistakes an error of the file for one of the repository.
func (f File) Unusable(cause error) error {
	if !errors.Is(cause, ErrChanged) {
		cause = errors.New(cause.Error())
	}
	return fmt.Errorf("%w: %s: %w", ErrUnusable, f, cause)
}

// Finder decides which files of this machine a reader may use.
//
// Concurrency: safe for use by several goroutines.
type Finder interface {
	// Open opens the file where it is known to be. It does not search.
	Open(ctx context.Context, f File) (*Reader, error)
	// Find searches for the file, which may take long. If it succeeds, Open knows the place.
	Find(ctx context.Context, f File) error
}

// closeBudget is how long a Reader waits for close(2), which asks the server on FUSE.
const closeBudget = time.Second

// Reader reads a file whose file system may hang.
type Reader struct {
	File   *os.File
	Bounds *vfs.Bounds
	Limit  time.Duration // for each read
}

// ReadAt fills p. After an error, do not use p again: an abandoned read may still write to it.
func (r *Reader) ReadAt(ctx context.Context, p []byte, off int64) error {
	_, err := vfs.Call(ctx, r.Bounds, r.Limit, "read", r.File.Name(), func() (int, error) { return r.File.ReadAt(p, off) }, nil)
	return err
}

// NextData returns the end of the hole at off, but at most size. It returns off if there is no hole, or if the file
// system does not say so.
func (r *Reader) NextData(ctx context.Context, off, size int64) (int64, error) {
	return vfs.Call(ctx, r.Bounds, r.Limit, "seek", r.File.Name(), func() (int64, error) {
		switch data, err := r.File.Seek(off, unix.SEEK_DATA); {
		case errors.Is(err, unix.ENXIO): // no data follows (lseek(2))
			return size, nil
		case err != nil:
			return off, nil
		default:
			return min(max(data, off), size), nil
		}
	}, nil)
}

// Close closes the file. Nobody has written through it, so an error cannot mean lost data.
func (r *Reader) Close() {
	_, _ = vfs.Call(context.Background(), r.Bounds, closeBudget, "close", r.File.Name(), func() (any, error) { return nil, r.File.Close() }, nil)
}
