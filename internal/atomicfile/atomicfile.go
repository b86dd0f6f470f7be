// Package atomicfile writes files that appear complete or not at all. Repositories and tiers use imageio/vfs instead.
//
// github.com/google/renameio does not fit: it always syncs the file and never its directory, always replaces, and
// leaves another name behind with each crash.
package atomicfile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"fermata/internal/dirsync"
)

// Options say how a file is written. The zero value replaces it by a private file, and syncs nothing.
type Options struct {
	Mode fs.FileMode // before the umask; default 0600
	// Temp is the path of the temporary file, for a file with one writer at a time. The next write removes what a
	// crash has left there. Default: a hidden, random name.
	Temp      string
	Sync      bool // a power failure leaves the old or the new content
	Durable   bool // it leaves the new content
	NoReplace bool // fail with fs.ErrExist if the file exists
}

// Replace writes a private file that has one writer at a time, and need not survive a power failure. A crash may
// leave path.tmp behind.
func Replace(path string, data []byte) error {
	return Write(path, data, Options{Temp: path + ".tmp"})
}

// Write is Fill for content that is in memory.
func Write(path string, data []byte, o Options) error {
	return Fill(path, o, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}

// Fill lets fill write a temporary file, or change its owner and mode, and then gives it the name path. If that file
// cannot be created, the error is an *fs.PathError with the operation "create".
func Fill(path string, o Options, fill func(*os.File) error) error {
	dir, _ := filepath.Split(path)
	temp := cmp.Or(o.Temp, dir+".fermata-"+rand.Text()+".tmp")
	_ = syscall.Unlink(temp) // a leftover may be a second name of a complete file; if it stays, OpenFile fails
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, cmp.Or(o.Mode, 0o600))
	if err != nil {
		return &fs.PathError{Op: "create", Path: path, Err: errors.Unwrap(err)}
	}
	if err = fill(f); err == nil && (o.Sync || o.Durable) {
		err = f.Sync()
	}
	publish := os.Rename
	if o.NoReplace {
		publish = os.Link
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = publish(temp, path)
	}
	if err != nil || o.NoReplace {
		err = errors.Join(err, os.Remove(temp))
	}
	if err == nil && o.Durable {
		err = dirsync.Name(path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// SyncDir makes the names in a directory durable.
func SyncDir(path string) error { return dirsync.Dir(path) }
