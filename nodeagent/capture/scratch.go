package capture

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Scratch bounds the disk space for the old content of blocks that guests overwrite while their
// disks are being captured. All captures together never get all free space of the file system,
// which the guests' disks and the agent's journal need as well.
//
// Concurrency: safe for use by several goroutines.
type Scratch struct {
	dir   string // a directory on the file system; immutable
	limit int64  // upper limit for each round, bytes; immutable

	mu       sync.Mutex
	reserved int64 // bytes; guarded by mu
}

// NewScratch returns the Scratch of the file system that contains dir. A round gets at most limit
// bytes, or half of the free space if limit is 0.
func NewScratch(dir string, limit int64) *Scratch { return &Scratch{dir: dir, limit: limit} }

// Reserve reserves space for a round and returns its size in bytes: half of what is free, but at
// most the limit. The caller returns it with Release.
func (s *Scratch) Reserve() (int64, error) {
	free, err := s.free()
	if err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	n := max(free-s.reserved, 0) / 2
	if s.limit > 0 {
		n = min(n, s.limit)
	}
	s.reserved += n
	return n, nil
}

// Unreserved returns the free space that no round has reserved.
func (s *Scratch) Unreserved() (int64, error) {
	free, err := s.free()
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(free-s.reserved, 0), err
}

func (s *Scratch) free() (int64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(s.dir, &fs); err != nil {
		return 0, fmt.Errorf("free space of %s: %w", s.dir, err)
	}
	return int64(fs.Bavail) * fs.Bsize, nil
}

// Release returns reserved space.
func (s *Scratch) Release(n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved -= n
}
