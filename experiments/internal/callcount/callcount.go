// Package callcount counts the calls of a repository that reach the metadata server of a file system.
package callcount

import (
	"sync"

	"fermata/imageio/vfs"
)

// Count is what an FS has seen.
type Count struct {
	Calls  int // that name a file or directory
	Listed int // entries of directories
	AtOnce int // the most calls that were under way together
}

// FS is the file system of the operating system, and counts calls.
//
// Concurrency: safe for use by several goroutines.
type FS struct {
	vfs.FS

	mu      sync.Mutex
	count   Count // guarded by mu
	running int   // guarded by mu
}

// New returns an FS that has counted nothing.
func New() *FS {
	f := &FS{}
	f.FS = vfs.Around(vfs.OS{}, func(_ string, call func() error) error {
		f.add(1, 0, 1)
		defer f.add(0, 0, -1)
		return call()
	})
	return f
}

func (f *FS) add(calls, listed, running int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running += running
	f.count = Count{f.count.Calls + calls, f.count.Listed + listed, max(f.count.AtOnce, f.running)}
}

// List implements vfs.FS.
func (f *FS) List(name string) ([]string, error) {
	names, err := f.FS.List(name)
	f.add(0, len(names), 0)
	return names, err
}

// Take returns the count since the last Take.
func (f *FS) Take() (c Count) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c, f.count = f.count, Count{}
	return c
}
