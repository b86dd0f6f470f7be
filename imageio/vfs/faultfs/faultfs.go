// Package faultfs is a real file system with faults on demand. This process mounts a directory
// through FUSE, so that programs meet errors, delays, short writes and hangs in their system
// calls, as they do in production.
//
// Only tests and experiments import it. It needs root and /dev/fuse.
package faultfs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Op is an operation that can fail.
type Op string

const (
	Create Op = "create"
	Write  Op = "write"
	Read   Op = "read"
	Fsync  Op = "fsync"
	Link   Op = "link"
	Rename Op = "rename"
	Unlink Op = "unlink"
)

// Fault describes what happens to one operation. The zero value does not affect it.
type Fault struct {
	Errno syscall.Errno // error of the operation; 0: none
	// Part is the number of bytes that a write writes before it ends. With an Errno, the write
	// is torn; otherwise, it is short. 0 means all bytes, or none with an Errno.
	Part int
	// Wait delays the operation until the channel is readable or closed, or until the FS is
	// unmounted.
	Wait <-chan struct{}
}

// FS is a mounted directory.
//
// Concurrency: all methods may be called from any goroutine.
type FS struct {
	point   string
	server  *fuse.Server
	closed  chan struct{}
	watcher *watcher

	mu    sync.Mutex
	rule  func(op Op, name string) Fault // guarded by mu; nil: no faults
	bytes map[Op]int64                   // guarded by mu
	ops   map[Op]int                     // guarded by mu
	delay time.Duration                  // guarded by mu
	rated Op                             // guarded by mu; the operations that rate limits
	rate  int64                          // guarded by mu; bytes a second; 0: no limit
	busy  time.Time                      // guarded by mu; when the operations so far are done at this rate
}

// Mount mounts the directory backing at the directory point. Callers must call Unmount. If
// this process is killed first, a watcher unmounts the directory and terminates all processes
// that have a file open there.
func Mount(backing, point string) (*FS, error) {
	f := &FS{point: point, closed: make(chan struct{}), ops: map[Op]int{}, bytes: map[Op]int64{}}
	root := &fs.LoopbackRoot{Path: backing}
	var st syscall.Stat_t
	if err := syscall.Stat(backing, &st); err != nil {
		return nil, fmt.Errorf("mount %s: %w", backing, err)
	}
	root.Dev = uint64(st.Dev)
	rootNode := &node{LoopbackNode: &fs.LoopbackNode{RootData: root}, fs: f}
	root.RootNode = rootNode
	var err error
	if f.watcher, err = watch(point); err != nil {
		return nil, err
	}
	options := fuse.MountOptions{DirectMount: true, FsName: "faultfs", AllowOther: true} // QEMU has a user of its own
	f.server, err = fs.Mount(point, rootNode, &fs.Options{MountOptions: options})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mount %s: %w", point, err), f.watcher.end())
	}
	return f, nil
}

// Unmount ends all delays and unmounts the directory.
func (f *FS) Unmount() error {
	close(f.closed)
	// MNT_FORCE ends the connection. Otherwise the server would wait for mount namespaces that have copied the mount.
	if syscall.Unmount(f.point, syscall.MNT_FORCE) == nil {
		f.server.Wait()
	} else if err := f.server.Unmount(); err != nil {
		return err // the watcher unmounts it when this process ends
	}
	return f.watcher.end()
}

// Rule makes rule decide about every later operation. name is the name of the file without its
// directory. A nil rule ends all faults. The FS calls rule from its own goroutines, one call
// at a time. Read variables that a rule writes only after the next call of Rule, which
// synchronises with the last call of the old rule.
func (f *FS) Rule(rule func(op Op, name string) Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rule = rule
}

// Slow delays every operation, and limits the bytes per second of all writes together; 0 means
// no limit.
func (f *FS) Slow(delay time.Duration, bytesPerSecond int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delay, f.rated, f.rate, f.busy = delay, Write, bytesPerSecond, time.Now()
}

// SlowReads limits the bytes per second of all reads together, instead of those of writes.
func (f *FS) SlowReads(bytesPerSecond int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rated, f.rate, f.busy = Read, bytesPerSecond, time.Now()
}

// Bytes returns how many bytes the operations of a kind have asked for.
func (f *FS) Bytes(op Op) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bytes[op]
}

// Ops returns the number of operations of a kind.
func (f *FS) Ops(op Op) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ops[op]
}

// meet delays one operation as required, and returns its fault.
func (f *FS) meet(op Op, name string, bytes int) Fault {
	f.mu.Lock()
	f.ops[op]++
	f.bytes[op] += int64(bytes)
	var fault Fault
	if f.rule != nil {
		fault = f.rule(op, name)
	}
	until := time.Now().Add(f.delay)
	if f.rate > 0 && op == f.rated {
		if f.busy.Before(time.Now()) {
			f.busy = time.Now()
		}
		f.busy = f.busy.Add(time.Duration(int64(bytes) * int64(time.Second) / f.rate))
		if f.busy.After(until) {
			until = f.busy
		}
	}
	f.mu.Unlock()
	if wait := time.Until(until); wait > 0 {
		select {
		case <-time.After(wait):
		case <-f.closed:
		}
	}
	if fault.Wait != nil {
		select {
		case <-fault.Wait:
		case <-f.closed:
		}
	}
	return fault
}

// node is a file or directory.
type node struct {
	*fs.LoopbackNode
	fs *FS
}

// WrapChild makes faults apply to the nodes below n, too.
func (n *node) WrapChild(_ context.Context, ops fs.InodeEmbedder) fs.InodeEmbedder {
	return &node{LoopbackNode: ops.(*fs.LoopbackNode), fs: n.fs}
}

var (
	_ fs.NodeWrapChilder = (*node)(nil)
	_ fs.NodeCreater     = (*node)(nil)
	_ fs.NodeOpener      = (*node)(nil)
	_ fs.NodeLinker      = (*node)(nil)
	_ fs.NodeRenamer     = (*node)(nil)
	_ fs.NodeUnlinker    = (*node)(nil)
	_ fs.NodeFsyncer     = (*node)(nil)
)

func (n *node) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	if f := n.fs.meet(Create, name, 0); f.Errno != 0 {
		return nil, nil, 0, f.Errno
	}
	inode, h, _, errno := n.LoopbackNode.Create(ctx, name, flags, mode, out)
	if errno != 0 {
		return nil, nil, 0, errno
	}
	return inode, &handle{h, n.fs, name}, fuse.FOPEN_DIRECT_IO, 0
}

func (n *node) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	h, _, errno := n.LoopbackNode.Open(ctx, flags)
	if errno != 0 {
		return nil, 0, errno
	}
	name, _ := n.Parent()
	return &handle{h, n.fs, name}, fuse.FOPEN_DIRECT_IO, 0
}

func (n *node) Link(ctx context.Context, target fs.InodeEmbedder, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if f := n.fs.meet(Link, name, 0); f.Errno != 0 {
		return nil, f.Errno
	}
	return n.LoopbackNode.Link(ctx, target, name, out)
}

func (n *node) Rename(ctx context.Context, name string, parent fs.InodeEmbedder, to string, flags uint32) syscall.Errno {
	if f := n.fs.meet(Rename, to, 0); f.Errno != 0 {
		return f.Errno
	}
	return n.LoopbackNode.Rename(ctx, name, parent, to, flags)
}

func (n *node) Unlink(ctx context.Context, name string) syscall.Errno {
	if f := n.fs.meet(Unlink, name, 0); f.Errno != 0 {
		return f.Errno
	}
	return n.LoopbackNode.Unlink(ctx, name)
}

// Fsync handles fsync(2) of directories. For files, it calls the handle.
func (n *node) Fsync(ctx context.Context, h fs.FileHandle, flags uint32) syscall.Errno {
	if file, ok := h.(*handle); ok {
		return file.Fsync(ctx, flags)
	}
	name, _ := n.Parent()
	return n.fs.meet(Fsync, name, 0).Errno
}

// handle is an open file.
type handle struct {
	file fs.FileHandle
	fs   *FS
	name string
}

var (
	_ fs.FileReader    = (*handle)(nil)
	_ fs.FileWriter    = (*handle)(nil)
	_ fs.FileFsyncer   = (*handle)(nil)
	_ fs.FileFlusher   = (*handle)(nil)
	_ fs.FileReleaser  = (*handle)(nil)
	_ fs.FileGetattrer = (*handle)(nil)
)

func (h *handle) Read(ctx context.Context, dest []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	if f := h.fs.meet(Read, h.name, len(dest)); f.Errno != 0 {
		return nil, f.Errno
	}
	return h.file.(fs.FileReader).Read(ctx, dest, off)
}

func (h *handle) Write(ctx context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	f := h.fs.meet(Write, h.name, len(data))
	if f.Part > 0 && f.Part < len(data) {
		data = data[:f.Part]
	} else if f.Errno != 0 {
		return 0, f.Errno
	}
	n, errno := h.file.(fs.FileWriter).Write(ctx, data, off)
	if f.Errno != 0 {
		return 0, f.Errno // the part that was written remains
	}
	return n, errno
}

func (h *handle) Fsync(ctx context.Context, flags uint32) syscall.Errno {
	if f := h.fs.meet(Fsync, h.name, 0); f.Errno != 0 {
		return f.Errno
	}
	return h.file.(fs.FileFsyncer).Fsync(ctx, flags)
}

func (h *handle) Flush(ctx context.Context) syscall.Errno { return h.file.(fs.FileFlusher).Flush(ctx) }

func (h *handle) Release(ctx context.Context) syscall.Errno {
	return h.file.(fs.FileReleaser).Release(ctx)
}

func (h *handle) Getattr(ctx context.Context, out *fuse.AttrOut) syscall.Errno {
	return h.file.(fs.FileGetattrer).Getattr(ctx, out)
}
