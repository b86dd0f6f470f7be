package coordinatortest

import (
	"io/fs"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"fermata/imageio/vfs"
)

// Disk is the file system of the operating system without any syncing, since no test cuts
// the power. It fails on request.
//
// Concurrency: safe for use by several goroutines.
type Disk struct {
	vfs.OS
	OverQuota atomic.Bool // no byte can be written

	mu     sync.Mutex
	onLink []LinkFault             // one per call, in order; guarded by mu
	broken func(writes bool) error // nil: no operation fails; guarded by mu
}

// Break makes every operation call f first and return its error. writes reports whether the
// operation changes anything.
func (d *Disk) Break(f func(writes bool) error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.broken = f
}

func (d *Disk) meet(writes bool) error {
	d.mu.Lock()
	f := d.broken
	d.mu.Unlock()
	if f == nil {
		return nil
	}
	return f(writes)
}

// LinkFault replaces the link that gives an outcome record its name. Calling link creates
// it.
type LinkFault func(link func() error) error

// OnOutcome applies f to the next outcome record. Several faults are applied in order.
func (d *Disk) OnOutcome(f LinkFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.onLink = append(d.onLink, f)
}

// Link implements vfs.FS.
func (d *Disk) Link(oldName, newName string) error {
	if err := d.meet(true); err != nil {
		return &os.LinkError{Op: "link", Old: oldName, New: newName, Err: err}
	}
	link := func() error { return d.OS.Link(oldName, newName) }
	if !strings.HasSuffix(newName, ".outcome") {
		return link()
	}
	d.mu.Lock()
	var f LinkFault
	if len(d.onLink) > 0 {
		f, d.onLink = d.onLink[0], d.onLink[1:]
	}
	d.mu.Unlock()
	if f == nil {
		return link()
	}
	return f(link)
}

// Rename implements vfs.FS.
func (d *Disk) Rename(oldName, newName string) error {
	if err := d.meet(true); err != nil {
		return &os.LinkError{Op: "rename", Old: oldName, New: newName, Err: err}
	}
	return d.OS.Rename(oldName, newName)
}

// Remove implements vfs.FS.
func (d *Disk) Remove(name string) error {
	if err := d.meet(true); err != nil {
		return &os.PathError{Op: "unlink", Path: name, Err: err}
	}
	return d.OS.Remove(name)
}

// Mkdir implements vfs.FS. If the directory exists, it returns fs.ErrExist even while it is
// broken, as the kernel does.
func (d *Disk) Mkdir(name string) error {
	if err := d.meet(true); err != nil {
		if _, there := os.Stat(name); there == nil {
			return &os.PathError{Op: "mkdir", Path: name, Err: fs.ErrExist}
		}
		return &os.PathError{Op: "mkdir", Path: name, Err: err}
	}
	return d.OS.Mkdir(name)
}

// SyncDir implements vfs.FS.
func (d *Disk) SyncDir(string) error { return nil }

// SyncName implements vfs.FS.
func (d *Disk) SyncName(string) error { return nil }

// Truncate implements vfs.FS.
func (d *Disk) Truncate(name string, size int64) error {
	if err := d.meet(true); err != nil {
		return &os.PathError{Op: "truncate", Path: name, Err: err}
	}
	return os.Truncate(name, size)
}

// List implements vfs.FS.
func (d *Disk) List(name string) ([]string, error) {
	if err := d.meet(false); err != nil {
		return nil, &os.PathError{Op: "readdir", Path: name, Err: err}
	}
	return d.OS.List(name)
}

// Stat implements vfs.FS.
func (d *Disk) Stat(name string) (vfs.Info, error) {
	if err := d.meet(false); err != nil {
		return vfs.Info{}, &os.PathError{Op: "stat", Path: name, Err: err}
	}
	return d.OS.Stat(name)
}

// Open implements vfs.FS.
func (d *Disk) Open(name string) (vfs.File, error) {
	if err := d.meet(false); err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	return d.OS.Open(name)
}

// Create implements vfs.FS.
func (d *Disk) Create(name string) (vfs.File, error) {
	if err := d.meet(true); err != nil {
		return nil, &os.PathError{Op: "create", Path: name, Err: err}
	}
	f, err := d.OS.Create(name)
	if err != nil {
		return nil, err
	}
	return hastyFile{f, d}, nil
}

type hastyFile struct {
	vfs.File
	disk *Disk
}

func (f hastyFile) Write(p []byte) (int, error) {
	if err := f.disk.meet(true); err != nil {
		return 0, err
	}
	if f.disk.OverQuota.Load() {
		return 0, syscall.EDQUOT
	}
	return f.File.Write(p)
}

func (hastyFile) Sync() error { return nil }
