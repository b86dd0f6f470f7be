// Package crashfs is an in-memory file system for tests of durability. It can
// simulate a power failure after any operation. Reboot then loses what a real
// file system may lose: contents that were not synced, in whole or in part,
// and names that were not synced, each independently of the others. It can
// also make any operation fail.
//
// It counts and logs only the operations that change something: create, write,
// sync, link, rename, truncate, remove, mkdir and syncdir; on Lustre also chmod.
package crashfs

import (
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
	"fermata/internal/dirsync"
)

// ErrCrashed is the error of every operation after the power failure.
var ErrCrashed = sentinel.New("unavailable", "power cut")

// Op is an operation that is about to be done.
type Op struct {
	Seq  int    // number among the changing operations since New or Reboot; -1 for operations that change nothing
	Kind string // create, write, sync, …; open, read, list and stat do not change anything
	Name string
}

// FS is a file system in memory. Its paths are separated by slashes; "/"
// exists.
//
// Concurrency: all methods may be called from any goroutine.
type FS struct {
	mu      sync.Mutex
	seed    uint64
	rng     *rand.Rand     // guarded by mu
	root    *node          // guarded by mu, with all nodes below it
	seq     int            // guarded by mu; number of changing operations so far
	crashAt int            // guarded by mu; number of operations before the power failure; -1: never
	crashed bool           // guarded by mu
	hook    func(Op) error // guarded by mu
	log     []string       // guarded by mu

	lustre  Lustre         // immutable; zero: the file system follows POSIX
	dirs    int            // guarded by mu; how many directories have got a server
	changed map[*node]bool // guarded by mu; directories with changes that a server has not committed
}

var _ vfs.FS = (*FS)(nil)

// New returns an empty file system. The seed determines what a power failure
// loses.
func New(seed uint64) *FS {
	root := newDir()
	root.server = 1
	return &FS{seed: seed, rng: rand.New(rand.NewPCG(seed, 0x66e6d)), root: root, crashAt: -1, changed: map[*node]bool{}}
}

// CrashAfter simulates a power failure after n more changing operations.
func (f *FS) CrashAfter(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.crashAt = f.seq + n
}

// Inject calls hook before every later operation. If hook returns an error,
// the operation fails with it and is not done; a write may still append some
// of its bytes, as on a full disk. A nil hook ends the injection. The hook
// must not use the file system.
func (f *FS) Inject(hook func(Op) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hook = hook
}

// FailAt makes one changing operation fail with err: the next one if n is 0,
// or the one n operations later.
func (f *FS) FailAt(n int, err error) {
	at := f.Ops() + n
	f.Inject(func(op Op) error {
		if op.Seq == at {
			return err
		}
		return nil
	})
}

// Ops returns the number of changing operations so far.
func (f *FS) Ops() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seq
}

// Crashed reports whether the power has failed.
func (f *FS) Crashed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.crashed
}

// Log returns the changing operations, one per line.
func (f *FS) Log() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.log, "\n")
}

// ResetLog clears the log.
func (f *FS) ResetLog() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.log = nil
}

// Reboot simulates a power failure now, and returns the file system that the
// machine finds afterwards. All later operations on f fail with ErrCrashed.
func (f *FS) Reboot() *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.crashed = true
	n := NewLustre(f.seed+1, f.lustre)
	n.root = f.root.survivors(pickLoss(f.rng), map[*node]*node{})
	return n
}

// begin decides whether an operation may be done. Callers hold f.mu.
func (f *FS) begin(kind, name string, changes bool) error {
	if changes && !f.crashed && f.crashAt >= 0 && f.seq >= f.crashAt {
		f.crashed = true
	}
	if f.crashed {
		return &fs.PathError{Op: kind, Path: name, Err: ErrCrashed}
	}
	seq := -1
	if changes {
		seq = f.seq
		f.seq++
	}
	if f.hook != nil {
		if err := f.hook(Op{Seq: seq, Kind: kind, Name: name}); err != nil {
			return &fs.PathError{Op: kind, Path: name, Err: err}
		}
	}
	return nil
}

func (f *FS) note(format string, args ...any) { f.log = append(f.log, fmt.Sprintf(format, args...)) }

// lookup finds a node. Callers hold f.mu.
func (f *FS) lookup(name string) (*node, bool) {
	n := f.root
	for part := range strings.SplitSeq(path.Clean(name), "/") {
		if part == "" || part == "." {
			continue
		}
		if !n.isDir {
			return nil, false
		}
		next, ok := n.names[part]
		if !ok {
			return nil, false
		}
		n = next
	}
	return n, true
}

// parent returns the directory that contains name, and the last element of
// name. Callers hold f.mu.
func (f *FS) parent(op, name string) (dir *node, base string, err error) {
	dir, ok := f.lookup(path.Dir(path.Clean(name)))
	if !ok {
		return nil, "", &fs.PathError{Op: op, Path: name, Err: syscall.ENOENT}
	}
	if !dir.isDir {
		return nil, "", &fs.PathError{Op: op, Path: name, Err: syscall.ENOTDIR}
	}
	return dir, path.Base(path.Clean(name)), nil
}

func (f *FS) Create(name string) (vfs.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("create", name, true); err != nil {
		return nil, err
	}
	dir, base, err := f.parent("create", name)
	if err != nil {
		return nil, err
	}
	if _, taken := dir.names[base]; taken {
		return nil, &fs.PathError{Op: "create", Path: name, Err: syscall.EEXIST}
	}
	n := &node{}
	f.change(dir, change{add: base, node: n})
	f.note("create %s", name)
	return &handle{fs: f, node: n, name: name, writable: true}, nil
}

func (f *FS) Open(name string) (vfs.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("open", name, false); err != nil {
		return nil, err
	}
	n, ok := f.lookup(name)
	if !ok {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	return &handle{fs: f, node: n, name: name}, nil
}

func (f *FS) Link(oldName, newName string) error {
	return f.twoNames("link", oldName, newName, func(dir *node, oldBase, newBase string) error {
		if _, taken := dir.names[newBase]; taken {
			return syscall.EEXIST
		}
		f.change(dir, change{add: newBase, node: dir.names[oldBase]})
		return nil
	})
}

func (f *FS) Rename(oldName, newName string) error {
	return f.twoNames("rename", oldName, newName, func(dir *node, oldBase, newBase string) error {
		f.change(dir, change{remove: oldBase, add: newBase, node: dir.names[oldBase]})
		return nil
	})
}

func (f *FS) twoNames(op, oldName, newName string, do func(dir *node, oldBase, newBase string) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin(op, newName, true); err != nil {
		return err
	}
	if path.Dir(path.Clean(oldName)) != path.Dir(path.Clean(newName)) {
		return &fs.PathError{Op: op, Path: newName, Err: syscall.EXDEV}
	}
	dir, oldBase, err := f.parent(op, oldName)
	if err != nil {
		return err
	}
	if _, ok := dir.names[oldBase]; !ok {
		return &fs.PathError{Op: op, Path: oldName, Err: syscall.ENOENT}
	}
	if err := do(dir, oldBase, path.Base(newName)); err != nil {
		return &fs.PathError{Op: op, Path: newName, Err: err}
	}
	f.note("%s %s -> %s", op, oldName, path.Base(newName))
	return nil
}

func (f *FS) Remove(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("remove", name, true); err != nil {
		return err
	}
	dir, base, err := f.parent("remove", name)
	if err != nil {
		return err
	}
	n, ok := dir.names[base]
	if !ok {
		return &fs.PathError{Op: "remove", Path: name, Err: syscall.ENOENT}
	}
	if n.isDir {
		return &fs.PathError{Op: "remove", Path: name, Err: syscall.EISDIR}
	}
	f.change(dir, change{remove: base})
	f.note("remove %s", name)
	return nil
}

// RemoveDir implements vfs.FS.
func (f *FS) RemoveDir(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("rmdir", name, true); err != nil {
		return err
	}
	dir, base, err := f.parent("rmdir", name)
	if err != nil {
		return err
	}
	switch n, ok := dir.names[base]; {
	case !ok:
		return &fs.PathError{Op: "rmdir", Path: name, Err: syscall.ENOENT}
	case !n.isDir:
		return &fs.PathError{Op: "rmdir", Path: name, Err: syscall.ENOTDIR}
	case len(n.names) > 0:
		return &fs.PathError{Op: "rmdir", Path: name, Err: syscall.ENOTEMPTY}
	}
	f.change(dir, change{remove: base})
	f.note("rmdir %s", name)
	return nil
}

func (f *FS) Mkdir(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("mkdir", name, true); err != nil {
		return err
	}
	dir, base, err := f.parent("mkdir", name)
	if err != nil {
		return err
	}
	if _, taken := dir.names[base]; taken {
		return &fs.PathError{Op: "mkdir", Path: name, Err: syscall.EEXIST}
	}
	f.change(dir, change{add: base, node: newDir()})
	f.note("mkdir %s", name)
	return nil
}

func (f *FS) SyncDir(name string) error { return f.sync(name, "") }

// SyncName implements vfs.FS.
func (f *FS) SyncName(name string) error { return f.sync(path.Dir(name), path.Base(name)) }

func (f *FS) sync(dir, name string) error {
	if err := f.fsyncDir(dir); err != nil || f.lustre.Servers == 0 {
		return err
	}
	return dirsync.ThroughFiles(lustreDir{f, dir}, name)
}

// Truncate implements vfs.FS.
func (f *FS) Truncate(name string, size int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("truncate", name, true); err != nil {
		return err
	}
	n, ok := f.lookup(name)
	if !ok {
		return &fs.PathError{Op: "truncate", Path: name, Err: syscall.ENOENT}
	}
	data := make([]byte, size)
	copy(data, n.data)
	n.data, n.synced = data, len(data)
	f.note("truncate %s %d", name, size)
	return nil
}

func (f *FS) fsyncDir(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("syncdir", name, true); err != nil {
		return err
	}
	n, ok := f.lookup(name)
	if !ok {
		return &fs.PathError{Op: "syncdir", Path: name, Err: syscall.ENOENT}
	}
	if f.lustre.Servers == 0 {
		n.syncNames()
	}
	f.note("syncdir %s", name)
	return nil
}

func (f *FS) List(name string) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("list", name, false); err != nil {
		return nil, err
	}
	n, ok := f.lookup(name)
	if !ok {
		return nil, &fs.PathError{Op: "list", Path: name, Err: syscall.ENOENT}
	}
	if !n.isDir {
		return nil, &fs.PathError{Op: "list", Path: name, Err: syscall.ENOTDIR}
	}
	names := make([]string, 0, len(n.names))
	for name := range n.names {
		names = append(names, name)
	}
	slices.Sort(names)
	return names, nil
}

func (f *FS) Stat(name string) (vfs.Info, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.begin("stat", name, false); err != nil {
		return vfs.Info{}, err
	}
	n, ok := f.lookup(name)
	if !ok {
		return vfs.Info{}, &fs.PathError{Op: "stat", Path: name, Err: syscall.ENOENT}
	}
	return vfs.Info{Size: int64(len(n.data)), IsDir: n.isDir, Links: n.links}, nil
}

// FlipByte changes one byte of a file, durably. It simulates silent
// corruption.
func (f *FS) FlipByte(name string, off int64, mask byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, ok := f.lookup(name)
	if !ok || off < 0 || off >= int64(len(n.data)) || mask == 0 {
		return fmt.Errorf("flip byte %d of %s: %w", off, name, fs.ErrInvalid)
	}
	n.data = slices.Clone(n.data) // open handles see the new bytes, a tree that Reboot has returned does not
	n.data[off] ^= mask
	return nil
}

// handle is an open file.
type handle struct {
	fs       *FS
	node     *node
	name     string
	writable bool
}

func (h *handle) Write(p []byte) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if !h.writable {
		return 0, &fs.PathError{Op: "write", Path: h.name, Err: syscall.EBADF}
	}
	if err := h.fs.begin("write", h.name, true); err != nil {
		n := h.fs.rng.IntN(len(p) + 1)
		h.node.data = append(h.node.data, p[:n]...)
		return n, err
	}
	h.node.data = append(h.node.data, p...)
	h.fs.note("write %s %d", h.name, len(p))
	return len(p), nil
}

func (h *handle) Sync() error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if err := h.fs.begin("sync", h.name, true); err != nil {
		return err
	}
	h.node.synced = len(h.node.data)
	h.fs.syncToServer(h.node)
	h.fs.note("sync %s", h.name)
	return nil
}

func (h *handle) ReadAt(p []byte, off int64) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if err := h.fs.begin("read", h.name, false); err != nil {
		return 0, err
	}
	if off < 0 {
		return 0, &fs.PathError{Op: "read", Path: h.name, Err: syscall.EINVAL}
	}
	if off >= int64(len(h.node.data)) {
		return 0, io.EOF
	}
	n := copy(p, h.node.data[off:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (h *handle) Close() error { return nil }
