package vmmtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/descriptor"
)

var _ vmm.DiskSnapshotter = (*Fake)(nil)

// clusterBytes is how much of a disk a snapshot keeps at a time, as in QEMU.
const clusterBytes = 64 << 10

// fakeDisk is a disk of a fake machine. A write copies the old content of its clusters to the
// scratch file of the disk's snapshot first, as QEMU does.
type fakeDisk struct {
	readOnly bool // immutable

	mu       sync.Mutex
	content  []byte        // guarded by mu
	own      extent.Set    // guarded by mu; written since the machine was created
	snapshot *fakeSnapshot // guarded by mu; nil if there is none
	last     *fakeSnapshot // guarded by mu; the newest one whose instant was fixed; nil if there is none
	kept     bool          // guarded by mu; whether changed begins at a snapshot
	changed  extent.Set    // guarded by mu; written since the newest snapshot that was kept
}

func newFakeDisk(d Disk) (*fakeDisk, error) {
	content, err := os.ReadFile(d.Base)
	return &fakeDisk{readOnly: d.ReadOnly, content: content}, err
}

// WriteDisk writes to a disk as the guest does.
func (f *Fake) WriteDisk(disk string, p []byte, off int64) error {
	d, ok := f.guest.disks[disk]
	if !ok || d.readOnly {
		return fmt.Errorf("fake %s has no disk %s for writing", f.Name(), disk)
	}
	f.guest.mu.Lock()
	defer f.guest.mu.Unlock()
	if f.guest.status != vmm.StatusRunning {
		return fmt.Errorf("write to disk %s: fake %s is %s", disk, f.Name(), f.guest.status)
	}
	return d.write(p, off)
}

func (d *fakeDisk) write(p []byte, off int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if off < 0 || off+int64(len(p)) > int64(len(d.content)) {
		return fmt.Errorf("write %d bytes at %d of a disk of %d bytes", len(p), off, len(d.content))
	}
	where := extent.Extent{Off: off, Len: int64(len(p))}
	if d.snapshot != nil {
		d.snapshot.keepOld(where)
	}
	copy(d.content[off:], p)
	changed := extent.Of(where.RoundOut(clusterBytes)).Subtract(d.own)
	changed.Add(where)
	d.own.Add(where.RoundOut(clusterBytes))
	d.changed = d.changed.Union(changed)
	if d.last != nil {
		d.last.written = d.last.written.Union(changed)
	}
	return nil
}

// SnapshotDisk implements vmm.DiskSnapshotter.
func (f *Fake) SnapshotDisk(ctx context.Context, disk string, scratch *os.File, limit int64) (vmm.DiskSnapshot, error) {
	if err := f.usable(ctx); err != nil {
		return nil, err
	}
	d, ok := f.guest.disks[disk]
	if !ok || d.readOnly {
		return nil, fmt.Errorf("take a snapshot of disk %s of fake %s: %w: the guest cannot write to such a disk", disk, f.Name(), vmm.ErrUnsupported)
	}
	own, err := descriptor.CopyFile(scratch)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	d.snapshot = nil // there is only one at a time
	d.mu.Unlock()
	return &fakeSnapshot{guest: f.guest, disk: d, scratch: own, limit: limit, places: map[int64]int64{}}, nil
}

// recover ends the snapshot of an earlier handle, and forgets what was written since then.
func (d *fakeDisk) recover() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.snapshot, d.last, d.kept = nil, nil, false
}

// fakeSnapshot implements vmm.DiskSnapshot.
type fakeSnapshot struct {
	guest   *fakeGuest // immutable
	disk    *fakeDisk  // immutable
	scratch *os.File   // immutable; our own descriptor
	limit   int64      // immutable

	// All of these are guarded by disk.mu.
	places   map[int64]int64 // position in scratch of the old content of each overwritten cluster, by number
	broken   error
	written  extent.Set // written since the instant
	released extent.Set
}

// Fix implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Fix(context.Context) error {
	if status := s.guest.current(); status != vmm.StatusPaused {
		return fmt.Errorf("%w: it is %s", vmm.ErrNotStopped, status)
	}
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	s.disk.snapshot, s.disk.last = s, s
	return nil
}

// Open implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Open(context.Context) (vmm.DiskExtents, error) {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	if s.disk.snapshot != s {
		return vmm.DiskExtents{}, errors.New("the snapshot was not fixed, or has ended")
	}
	size := int64(len(s.disk.content))
	pages := func(s extent.Set) extent.Set { return s.RoundOut(pageSize).Within(extent.Extent{Len: size}) }
	return vmm.DiskExtents{Size: size, Own: pages(s.disk.own), Changed: pages(s.disk.changed), Known: s.disk.kept}, nil
}

// ReadAt implements vmm.DiskSnapshot.
func (s *fakeSnapshot) ReadAt(p []byte, off int64) (n int, err error) {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	if err := s.intact(); err != nil {
		return 0, err
	}
	if s.released.Overlaps(extent.Extent{Off: off, Len: int64(len(p))}) {
		return 0, fmt.Errorf("%d bytes at %d: a part was released", len(p), off)
	}
	for n < len(p) && off < int64(len(s.disk.content)) {
		end := min(int64(len(s.disk.content)), (off/clusterBytes+1)*clusterBytes)
		piece := p[n:min(int64(len(p)), int64(n)+end-off)]
		if place, ok := s.places[off/clusterBytes]; ok {
			if _, err := s.scratch.ReadAt(piece, place+off%clusterBytes); err != nil {
				return n, err
			}
		} else {
			copy(piece, s.disk.content[off:])
		}
		n, off = n+len(piece), off+int64(len(piece))
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Release implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Release(_ context.Context, parts extent.Set) error {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	s.released = s.released.Union(parts)
	return nil
}

// Intact implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Intact(context.Context) error {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	return s.intact()
}

func (s *fakeSnapshot) intact() error {
	if s.disk.snapshot != s {
		return fmt.Errorf("%w: it has ended", vmm.ErrSnapshotBroken)
	}
	return s.broken
}

// keepOld copies the old content of the clusters in where to the scratch file.
func (s *fakeSnapshot) keepOld(where extent.Extent) {
	where = where.RoundOut(clusterBytes)
	for off := where.Off; off < where.End() && s.broken == nil; off += clusterBytes {
		if _, ok := s.places[off/clusterBytes]; ok || s.released.Contains(extent.Extent{Off: off, Len: clusterBytes}) {
			continue
		}
		place := int64(len(s.places)) * clusterBytes
		if place+clusterBytes > s.limit {
			s.broken = fmt.Errorf("%w: its scratch file is full", vmm.ErrSnapshotBroken)
			return
		}
		old := s.disk.content[off:min(off+clusterBytes, int64(len(s.disk.content)))]
		if _, err := s.scratch.WriteAt(old, place); err != nil {
			s.broken = fmt.Errorf("%w: %w", vmm.ErrSnapshotBroken, err)
			return
		}
		s.places[off/clusterBytes] = place
	}
}

// Keep implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Keep() {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	if s.disk.last == s {
		s.disk.kept, s.disk.changed = true, s.written.Clone()
	}
}

// Close implements vmm.DiskSnapshot.
func (s *fakeSnapshot) Close(context.Context) error {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	if s.disk.snapshot == s {
		s.disk.snapshot = nil
	}
	if err := s.scratch.Close(); err != nil && !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}
