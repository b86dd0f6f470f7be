package vfs

import (
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"syscall"
	"time"

	"fermata/protocol/wait"
)

// Operations on a parallel file system can fail while one of its servers takes over from
// another. Retrying repeats them as follows:
//
//	List, Stat, Open, ReadAt          change nothing: repeated after any transient error
//	Mkdir, Remove, Rename, Link       may have been done although they failed: repeated; "exists" or
//	                                  "not found" may then mean that the first attempt succeeded
//	Create                            the same; a file that a failed attempt has left is removed
//	SyncDir, SyncName, Truncate       repeated, but not after EIO
//	Write, Sync, Close, Preallocate   never repeated: data may be lost when fsync(2) fails, and the
//	                                  next fsync would not report that
//
// A defective disk also returns EIO, again and again. So after EIO, a read of data is repeated
// for a shorter time. If that does not help, later reads of the same file are not repeated.

// transient are the errors that may disappear without any action.
var transient = []error{
	syscall.EIO,       // GlusterFS and NFS (soft), during a failover
	syscall.ESTALE,    // NFS and GlusterFS: another server now has the file of this handle
	syscall.ENOTCONN,  // FUSE: the connection to a server was lost
	syscall.ESHUTDOWN, // Lustre: this client was evicted, and reconnects
	syscall.ETIMEDOUT, syscall.EHOSTDOWN, syscall.EHOSTUNREACH, syscall.ECONNRESET,
	syscall.EAGAIN, syscall.EINTR,
}

func isTransient(err error) bool {
	for _, p := range transient {
		if errors.Is(err, p) {
			return true
		}
	}
	return false
}

// neverDone reports whether an error guarantees that the operation was not done.
func neverDone(err error) bool {
	return errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EINTR)
}

const (
	// DefaultPatience is longer than a failover takes if the other servers notice the failure
	// by a closed connection. If they notice it by a ping that times out, the failover takes
	// longer, and operations fail.
	DefaultPatience = 10 * time.Second
	// dataPatience is the patience for reads of data after EIO.
	dataPatience = 2 * time.Second

	firstPause   = 20 * time.Millisecond // doubles up to longestPause
	longestPause = time.Second
)

// Retrying returns a view of fsys that repeats operations after transient errors. It stops
// repeating an operation after patience, or when ctx ends, and returns the last error.
func Retrying(ctx context.Context, fsys FS, patience time.Duration) FS {
	return &retrying{ctx: ctx, fs: fsys, patience: patience}
}

type retrying struct {
	ctx      context.Context // of the caller of Retrying
	fs       FS
	patience time.Duration
}

// again calls op until it succeeds, fails with an error that is not transient, or has been
// repeated for as long as patience.
func (r *retrying) again(patience time.Duration, op func() error) (err error) {
	ctx, cancel := context.WithTimeout(r.ctx, patience)
	defer cancel()
	_ = wait.Backoff(ctx, firstPause, longestPause, func() (done bool, _ error) { // the error of op says more than that of ctx
		err = op()
		return err == nil || !isTransient(err) || ctx.Err() != nil, nil
	})
	return err
}

// Create implements FS.
func (r *retrying) Create(name string) (f File, err error) {
	doubtful := false
	err = r.again(r.patience, func() (err error) {
		f, err = r.fs.Create(name)
		if doubtful && errors.Is(err, fs.ErrExist) { // created by the attempt before
			if err = r.fs.Remove(name); err == nil {
				f, err = r.fs.Create(name)
			}
		}
		doubtful = doubtful || err != nil && isTransient(err) && !neverDone(err)
		return err
	})
	return f, err
}

// Open implements FS.
func (r *retrying) Open(name string) (File, error) {
	var f File
	err := r.again(r.patience, func() (err error) {
		f, err = r.fs.Open(name)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &retryingFile{File: f, fs: r, name: name}, nil
}

// Link implements FS. After an attempt that may have been done, fs.ErrExist can mean that this
// very call has created the name. Callers that need to know compare the contents of the file.
func (r *retrying) Link(oldName, newName string) error {
	return r.again(r.patience, func() error { return r.fs.Link(oldName, newName) })
}

// Rename implements FS.
func (r *retrying) Rename(oldName, newName string) error {
	doubtful := false
	return r.again(r.patience, func() error {
		err := r.fs.Rename(oldName, newName)
		if doubtful && errors.Is(err, fs.ErrNotExist) {
			if _, serr := r.fs.Stat(newName); serr == nil {
				return nil // the attempt before has renamed it
			}
		}
		doubtful = doubtful || err != nil && isTransient(err) && !neverDone(err)
		return err
	})
}

// Remove implements FS.
func (r *retrying) Remove(name string) error { return r.remove(r.fs.Remove, name) }

// RemoveDir implements FS.
func (r *retrying) RemoveDir(name string) error { return r.remove(r.fs.RemoveDir, name) }

func (r *retrying) remove(remove func(string) error, name string) error {
	doubtful := false
	return r.again(r.patience, func() error {
		err := remove(name)
		if doubtful && errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		doubtful = doubtful || err != nil && isTransient(err) && !neverDone(err)
		return err
	})
}

// Mkdir implements FS.
func (r *retrying) Mkdir(name string) error {
	doubtful := false
	return r.again(r.patience, func() error {
		err := r.fs.Mkdir(name)
		if doubtful && errors.Is(err, fs.ErrExist) {
			return nil
		}
		doubtful = doubtful || err != nil && isTransient(err) && !neverDone(err)
		return err
	})
}

// SyncDir implements FS.
func (r *retrying) SyncDir(name string) error { return r.sync(r.fs.SyncDir, name) }

// SyncName implements FS.
func (r *retrying) SyncName(name string) error { return r.sync(r.fs.SyncName, name) }

// Truncate implements FS.
func (r *retrying) Truncate(name string, size int64) error {
	return r.sync(func(name string) error { return r.fs.Truncate(name, size) }, name)
}

func (r *retrying) sync(sync func(string) error, name string) error {
	var lost error
	err := r.again(r.patience, func() error {
		err := sync(name)
		if errors.Is(err, syscall.EIO) {
			lost = err
			return nil
		}
		return err
	})
	return errors.Join(lost, err)
}

// List implements FS.
func (r *retrying) List(name string) (names []string, err error) {
	err = r.again(r.patience, func() (err error) {
		names, err = r.fs.List(name)
		return err
	})
	return names, err
}

// Stat implements FS.
func (r *retrying) Stat(name string) (info Info, err error) {
	err = r.again(r.patience, func() (err error) {
		info, err = r.fs.Stat(name)
		return err
	})
	return info, err
}

// retryingFile is a file that is open for reading.
type retryingFile struct {
	File
	fs   *retrying
	name string
	bad  atomic.Bool // repeated reads have failed with EIO: the disk is defective
}

// readAnew reads from the file that has the name now. On NFS, a handle stays stale once another client has replaced its
// file, as a renewal does. Only files that are read in one call are ever replaced by other contents.
func (f *retryingFile) readAnew(p []byte, off int64) (int, error) {
	file, err := f.fs.fs.Open(f.name)
	if err != nil {
		return 0, err
	}
	defer func() { _ = file.Close() }() // only read
	return file.ReadAt(p, off)
}

// ReadAt implements io.ReaderAt.
func (f *retryingFile) ReadAt(p []byte, off int64) (n int, err error) {
	read := func() error {
		if n, err = f.File.ReadAt(p, off); errors.Is(err, syscall.ESTALE) {
			if again, failure := f.readAnew(p, off); again > 0 { // an empty file does not stand for the old one
				n, err = again, failure
			}
		}
		return err
	}
	_ = read()
	if err == nil || !isTransient(err) {
		return n, err
	}
	patience := f.fs.patience
	if errors.Is(err, syscall.EIO) {
		if f.bad.Load() {
			return n, err
		}
		patience = min(patience, dataPatience)
	}
	if err := f.fs.again(patience, read); errors.Is(err, syscall.EIO) {
		f.bad.Store(true)
	}
	return n, err
}
