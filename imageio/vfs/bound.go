package vfs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"fermata/imageio/sentinel"
)

// ErrNoAnswer means that a file system has not answered in time. The operation
// may have been done, or may still be.
var ErrNoAnswer = sentinel.New("unavailable", "the file system does not answer")

const (
	// maxStuck limits the number of abandoned operations. Each of them occupies a
	// thread until the kernel answers, and a Go program crashes when it has
	// 10,000 threads.
	maxStuck = 64
	// cleanBudget is how long Remove and Close may take after the context has
	// ended. That suffices on a healthy file system; on others, a sweep removes
	// the file later.
	cleanBudget = 2 * time.Second
)

// Bounds counts the abandoned operations of one file system: those that have not
// ended although their callers no longer wait for them.
//
// Concurrency: safe for use by several goroutines.
type Bounds struct {
	stuck   atomic.Int32
	buffers sync.Pool // of *[]byte, for reads
}

// Within returns a view of fsys whose operations return when ctx ends, or after
// limit (0: no limit), even if fsys does not answer. A system call cannot be
// cancelled, so an abandoned operation continues, and may take effect later.
// While there are too many abandoned operations, every new one is refused.
//
// After an operation on a file was abandoned, do not rely on the contents of that
// file. Do not change the bytes that an abandoned Write was given.
func (b *Bounds) Within(ctx context.Context, fsys FS, limit time.Duration) FS {
	return &bounded{ctx: ctx, bounds: b, fs: fsys, limit: limit}
}

// Call runs an operation that FS does not offer, with the bounds of Within. what and
// name describe it in errors. If op succeeds after it was abandoned, undo gets its
// result; undo may be nil. After an error, op may still use the memory that it was given.
func Call[T any](ctx context.Context, b *Bounds, limit time.Duration, what, name string, op func() (T, error), undo func(T)) (T, error) {
	return await(&bounded{ctx: ctx, bounds: b, limit: limit}, what, name, op, undo)
}

type bounded struct {
	ctx    context.Context // of the caller of Within
	bounds *Bounds
	fs     FS
	limit  time.Duration
}

// outcome is the result of an operation.
type outcome[T any] struct {
	value T
	err   error
}

// await runs an operation and waits until it ends or is abandoned. If an
// abandoned operation succeeds after all, undo gets its result; undo may be nil.
func await[T any](b *bounded, what, name string, op func() (T, error), undo func(T)) (T, error) {
	if err := b.ctx.Err(); err != nil {
		var none T
		return none, fmt.Errorf("%s %s: %w", what, name, context.Cause(b.ctx))
	}
	return awaitUntil(b, b.ctx.Done(), b.limit, what, name, op, undo)
}

func awaitUntil[T any](b *bounded, ended <-chan struct{}, limit time.Duration, what, name string, op func() (T, error), undo func(T)) (none T, _ error) {
	if n := b.bounds.stuck.Load(); n >= maxStuck {
		return none, fmt.Errorf("%s %s: %w: %d operations are stuck", what, name, ErrNoAnswer, n)
	}
	var givenUp atomic.Bool
	answer := make(chan outcome[T], 1)
	go func() {
		v, err := op()
		answer <- outcome[T]{v, err}
		if !givenUp.CompareAndSwap(false, true) { // the caller no longer waits
			b.bounds.stuck.Add(-1)
			if err == nil && undo != nil {
				undo(v)
			}
		}
	}()
	var expired <-chan time.Time
	if limit > 0 {
		timer := time.NewTimer(limit)
		defer timer.Stop()
		expired = timer.C
	}
	var err error
	select {
	case o := <-answer:
		return o.value, o.err
	case <-ended:
		err = fmt.Errorf("%s %s: %w", what, name, context.Cause(b.ctx))
	case <-expired:
		err = fmt.Errorf("%s %s: %w (waited %s)", what, name, ErrNoAnswer, limit)
	}
	b.bounds.stuck.Add(1)
	if !givenUp.CompareAndSwap(false, true) { // it has just ended
		b.bounds.stuck.Add(-1)
		o := <-answer
		return o.value, o.err
	}
	return none, err
}

// clean is like await, but for operations that clean up: they are also done after
// the context has ended.
func clean(b *bounded, what, name string, op func() error) error {
	run := func() (struct{}, error) { return struct{}{}, op() }
	if b.ctx.Err() == nil {
		_, err := await(b, what, name, run, nil)
		return err
	}
	if b.bounds.stuck.Load() > 0 {
		return fmt.Errorf("%s %s: %w", what, name, ErrNoAnswer)
	}
	_, err := awaitUntil(b, nil, cleanBudget, what, name, run, nil)
	return err
}

func (b *bounded) simply(what, name string, op func() error) error {
	_, err := await(b, what, name, func() (struct{}, error) { return struct{}{}, op() }, nil)
	return err
}

// Create implements FS.
func (b *bounded) Create(name string) (File, error) {
	return b.open("create", name, func() (File, error) { return b.fs.Create(name) })
}

// Open implements FS.
func (b *bounded) Open(name string) (File, error) {
	return b.open("open", name, func() (File, error) { return b.fs.Open(name) })
}

func (b *bounded) open(what, name string, op func() (File, error)) (File, error) {
	f, err := await(b, what, name, op, func(f File) { _ = f.Close() })
	if err != nil {
		return nil, err
	}
	return &boundedFile{file: f, fs: b, name: name}, nil
}

// Link implements FS.
func (b *bounded) Link(oldName, newName string) error {
	return b.simply("link", newName, func() error { return b.fs.Link(oldName, newName) })
}

// Rename implements FS.
func (b *bounded) Rename(oldName, newName string) error {
	return b.simply("rename", newName, func() error { return b.fs.Rename(oldName, newName) })
}

// Remove implements FS.
func (b *bounded) Remove(name string) error {
	return clean(b, "remove", name, func() error { return b.fs.Remove(name) })
}

// RemoveDir implements FS.
func (b *bounded) RemoveDir(name string) error {
	return b.simply("remove directory", name, func() error { return b.fs.RemoveDir(name) })
}

// Mkdir implements FS.
func (b *bounded) Mkdir(name string) error {
	return b.simply("make directory", name, func() error { return b.fs.Mkdir(name) })
}

// SyncDir implements FS.
func (b *bounded) SyncDir(name string) error {
	return b.simply("sync directory", name, func() error { return b.fs.SyncDir(name) })
}

// SyncName implements FS.
func (b *bounded) SyncName(name string) error {
	return b.simply("sync", name, func() error { return b.fs.SyncName(name) })
}

// Truncate implements FS.
func (b *bounded) Truncate(name string, size int64) error {
	return b.simply("truncate", name, func() error { return b.fs.Truncate(name, size) })
}

// List implements FS.
func (b *bounded) List(name string) ([]string, error) {
	return await(b, "list", name, func() ([]string, error) { return b.fs.List(name) }, nil)
}

// Stat implements FS.
func (b *bounded) Stat(name string) (Info, error) {
	return await(b, "stat", name, func() (Info, error) { return b.fs.Stat(name) }, nil)
}

type boundedFile struct {
	file File
	fs   *bounded
	name string
}

// ReadAt implements io.ReaderAt. It reads into a buffer of its own: the kernel
// may write to the buffer of an abandoned read at any time, when the caller has
// long reused p.
func (f *boundedFile) ReadAt(p []byte, off int64) (int, error) {
	buf, ok := f.fs.bounds.buffers.Get().(*[]byte)
	if !ok || cap(*buf) < len(p) {
		fresh := make([]byte, len(p))
		buf = &fresh
	}
	own := (*buf)[:len(p)]
	n, err := await(f.fs, "read", f.name, func() (int, error) {
		n, err := f.file.ReadAt(own, off)
		return n, answered{err}
	}, nil)
	var a answered
	if !errors.As(err, &a) {
		return 0, err // abandoned: the kernel may still write to the buffer
	}
	copy(p, own[:n])
	f.fs.bounds.buffers.Put(buf)
	return n, a.error
}

// answered marks the result of an operation that was not abandoned. Its error may
// be nil.
type answered struct{ error }

// Write implements io.Writer.
func (f *boundedFile) Write(p []byte) (int, error) {
	return await(f.fs, "write", f.name, func() (int, error) { return f.file.Write(p) }, nil)
}

// Sync implements File.
func (f *boundedFile) Sync() error { return f.fs.simply("sync", f.name, f.file.Sync) }

// Close implements io.Closer.
func (f *boundedFile) Close() error { return clean(f.fs, "close", f.name, f.file.Close) }

// Preallocate implements Preallocator if the file does.
func (f *boundedFile) Preallocate(bytes int64) error {
	p, ok := f.file.(Preallocator)
	if !ok {
		return errors.ErrUnsupported
	}
	return f.fs.simply("preallocate", f.name, func() error { return p.Preallocate(bytes) })
}
