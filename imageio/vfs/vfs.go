// Package vfs is the interface between the repository and a file system. It contains
// only the operations that the repository needs, and specifies when their results
// are durable.
//
// Durability. Bytes that were written to a file survive a power failure once Sync of
// that file has returned. A change to a name (created, linked, renamed or removed)
// survives once SyncDir of its directory has returned. Before that, a power failure
// may leave the old state or the new one, and of a file's contents also a part. Link
// and Rename are atomic: they are never seen half done.
//
// Errors satisfy errors.Is with fs.ErrNotExist and fs.ErrExist where those apply,
// and otherwise with the errno of the system call (e.g. syscall.ENOSPC).
//
// Package vfstest contains the tests that every implementation must pass.
package vfs

import (
	"errors"
	"fmt"
	"io"
	"time"

	"fermata/imageio/damage"
)

// FS is a file system.
//
// Concurrency: all methods may be called from any goroutine.
type FS interface {
	// Create creates a file and opens it for appending. It fails if the file exists.
	Create(name string) (File, error)
	// Open opens an existing file for reading.
	Open(name string) (File, error)
	// Link gives an existing file a second name in the same directory. It fails with
	// fs.ErrExist, and changes nothing, if that name is taken: of several callers
	// exactly one succeeds.
	Link(oldName, newName string) error
	// Rename gives a file another name in the same directory. It replaces a file
	// that has that name.
	Rename(oldName, newName string) error
	// Remove removes one name of a file. It fails for directories.
	Remove(name string) error
	// RemoveDir removes an empty directory. If it is not empty, the error matches fs.ErrExist.
	RemoveDir(name string) error
	// Mkdir creates a directory. The parent must exist.
	Mkdir(name string) error
	// SyncDir makes the names in a directory durable.
	SyncDir(name string) error
	// SyncName makes one name of a file durable, whoever has linked or renamed it. Unlike
	// SyncDir, it also holds in a directory that Lustre has striped over several servers.
	SyncName(name string) error
	// Truncate sets the length of a file, atomically and durably. Shortening a file works
	// over a quota.
	Truncate(name string, size int64) error
	// List returns the names in a directory in ascending order.
	List(name string) ([]string, error)
	// Stat describes a file or directory.
	Stat(name string) (Info, error)
}

// File is an open file.
//
// Concurrency: any goroutine may call ReadAt at any time. Only one goroutine at a
// time may call the other methods.
type File interface {
	io.ReaderAt
	// Write appends p. After an error, part of p may have been appended.
	io.Writer
	// Sync makes the contents durable, not the name.
	Sync() error
	io.Closer
}

// Preallocator is an optional interface of files that are open for writing. It
// reserves space, so that a full disk is noticed early and the file is contiguous.
// Close frees reserved space that was not written. On a file system that cannot
// reserve space, it does nothing.
type Preallocator interface {
	Preallocate(bytes int64) error
}

// Info describes a file or directory.
type Info struct {
	Size     int64
	IsDir    bool
	Modified time.Time // zero if the file system keeps no times
	Links    int       // how many names a file has
}

// ReadFile returns the contents of a file. A file of more than limit bytes is
// damaged, because no writer creates one.
func ReadFile(fsys FS, name string, limit int64) (data []byte, err error) {
	const attempts = 3 // another file may take the name between Stat and Open
	for range attempts {
		if data, err = readFile(fsys, name, limit); !errors.Is(err, damage.ErrCorrupt) {
			break
		}
	}
	return data, err
}

func readFile(fsys FS, name string, limit int64) (data []byte, err error) {
	info, err := fsys.Stat(name)
	if err != nil {
		return nil, err
	}
	if info.Size > limit {
		return nil, damage.New("file "+name, fmt.Errorf("has %d bytes, limit %d", info.Size, limit))
	}
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close() // opened for reading: nothing can be lost
	data = make([]byte, info.Size+1)
	n, err := f.ReadAt(data, 0)
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if int64(n) != info.Size {
		return nil, damage.New("file "+name, fmt.Errorf("read %d of %d bytes: %w", n, info.Size, io.ErrUnexpectedEOF))
	}
	return data[:n], nil
}

// WriteFile creates a file with the given contents. It makes the contents durable,
// but not the name. If writing fails, it tries to remove the file.
func WriteFile(fsys FS, name string, data []byte) error {
	f, err := fsys.Create(name)
	if err != nil {
		return fmt.Errorf("create %s: %w", name, err)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		_ = fsys.Remove(name) // the first error is the cause
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}
