package vmmtest

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/vmm"
)

const (
	diskName  = "data"
	fixedName = "fixed" // a read-only disk

	// diskSize is not a multiple of the size of a page or cluster.
	diskSize = 8<<20 + 3*512

	mib = 1 << 20
)

// RunDisks checks that a driver fulfils the contract of vmm.DiskSnapshotter.
func RunDisks(t *testing.T, driver Driver) {
	for _, c := range []struct {
		name string
		test func(*testing.T, *diskRig)
	}{
		{"content", readsOneInstant},
		{"changes", reportsChanges},
		{"changes_meanwhile", reportsNewParts},
		{"scratch_full", givesUpForTheGuest},
		{"release", keepsNoReleasedParts},
		{"not_stopped", fixesOnlyStoppedGuests},
		{"reattach", removesLeftovers},
		{"unsupported", refusesReadOnlyDisks},
	} {
		if c.name == "release" && driver.KeepsReleased {
			continue
		}
		t.Run(c.name, func(t *testing.T) { c.test(t, newDiskRig(t, driver)) })
	}
}

// diskRig is a running guest with a disk, and a copy of the disk's content.
type diskRig struct {
	*subject
	base    []byte
	content []byte
}

func newDiskRig(t *testing.T, driver Driver) *diskRig {
	t.Helper()
	b := newRig(t, driver)
	d := &diskRig{base: make([]byte, diskSize)}
	rand.NewChaCha8([32]byte{}).Read(d.base) // never fails
	clear(d.base[3*mib : 4*mib])
	d.content = bytes.Clone(d.base)
	base := filepath.Join(b.dir, "base")
	b.must(t, os.WriteFile(base, d.base, 0o600))
	spec := b.spec(t, "disks", false)
	spec.Disks = []Disk{{Name: diskName, Base: base}, {Name: fixedName, Base: base, ReadOnly: true}}
	d.subject = b.launchSpec(t, spec)
	d.cont(t)
	return d
}

// write fills a part of the disk with a byte.
func (d *diskRig) write(t *testing.T, value byte, off, size int64) {
	t.Helper()
	d.b.must(t, d.WriteDisk(d.b.ctx, diskName, value, extent.Extent{Off: off, Len: size}))
	copy(d.content[off:], bytes.Repeat([]byte{value}, int(size)))
}

// prepare prepares a snapshot of the disk with a scratch file of at most limit bytes.
func (d *diskRig) prepare(t *testing.T, limit int64) vmm.DiskSnapshot {
	t.Helper()
	s, err := d.snapshot(t, diskName, limit)
	d.b.must(t, err)
	t.Cleanup(func() { s.Close(context.Background()) })
	return s
}

func (d *diskRig) snapshot(t *testing.T, disk string, limit int64) (vmm.DiskSnapshot, error) {
	t.Helper()
	scratch, err := os.CreateTemp(d.b.dir, "scratch-")
	d.b.must(t, err)
	defer scratch.Close()
	d.b.must(t, os.Remove(scratch.Name()))
	return d.Machine.(vmm.DiskSnapshotter).SnapshotDisk(d.b.ctx, disk, scratch, limit)
}

// fix fixes the instant of s and returns the content of the disk at that instant.
func (d *diskRig) fix(t *testing.T, s vmm.DiskSnapshot) []byte {
	t.Helper()
	d.stop(t)
	d.b.must(t, s.Fix(d.b.ctx))
	d.cont(t)
	return bytes.Clone(d.content)
}

func (d *diskRig) open(t *testing.T, s vmm.DiskSnapshot) vmm.DiskExtents {
	t.Helper()
	e, err := s.Open(d.b.ctx)
	d.b.must(t, err)
	if e.Size != diskSize {
		t.Fatalf("the disk has %d bytes, want %d", e.Size, diskSize)
	}
	whole := extent.Of(extent.Extent{Len: e.Size})
	for _, s := range []extent.Set{e.Own, e.Changed} {
		if aligned := s.RoundOut(pageSize).Within(extent.Extent{Len: e.Size}); !aligned.Equal(s) || !s.Subtract(whole).Empty() {
			t.Fatalf("extents %v are no pages of a disk of %d bytes", s, e.Size)
		}
	}
	return e
}

// wantContent reads the whole snapshot and compares it with want.
func (d *diskRig) wantContent(t *testing.T, s vmm.DiskSnapshot, want []byte) {
	t.Helper()
	got := make([]byte, len(want))
	if n, err := s.ReadAt(got, 0); n != len(want) {
		t.Fatalf("read %d bytes: %v, want %d", n, err, len(want))
	}
	if i := difference(got, want); i >= 0 {
		t.Fatalf("byte %d of the snapshot is %#x, want %#x as at its instant", i, got[i], want[i])
	}
	d.b.must(t, s.Intact(d.b.ctx))
}

// difference returns the position of the first byte that differs, or -1.
func difference(a, b []byte) int {
	if bytes.Equal(a, b) {
		return -1
	}
	for i := range a {
		if a[i] != b[i] {
			return i
		}
	}
	return -1
}

// wantSame checks that a and b are equal outside the set.
func wantSame(t *testing.T, a, b []byte, outside extent.Set, what string) {
	t.Helper()
	a, b = bytes.Clone(a), bytes.Clone(b)
	for e := range outside.All() {
		clear(a[e.Off:e.End()])
		clear(b[e.Off:e.End()])
	}
	if i := difference(a, b); i >= 0 {
		t.Errorf("byte %d %s", i, what)
	}
}

func (d *diskRig) wantNothingLeft(t *testing.T) {
	t.Helper()
	left, err := d.Leftovers(d.b.ctx)
	d.b.must(t, err)
	if len(left) > 0 {
		t.Errorf("the machine still holds %v for a snapshot", left)
	}
}

// readsOneInstant reads a snapshot while the guest writes to the disk.
func readsOneInstant(t *testing.T, d *diskRig) {
	d.write(t, 1, 0, mib)
	d.write(t, 2, diskSize-512, 512)
	s := d.prepare(t, 64*mib)
	d.write(t, 3, mib/2, mib)
	d.write(t, 0, 2*mib, mib/4)
	then := d.fix(t, s)
	d.write(t, 4, mib/4, mib)
	e := d.open(t, s)
	if e.Known {
		t.Error("the first snapshot reports what was written since an earlier one")
	}
	wantSame(t, d.base, then, e.Own, "differs from the base image, but does not belong to the disk's own")
	if e.Own.Bytes() > diskSize/2 {
		t.Errorf("the disk's own image holds %d bytes, want fewer, because the guest has not written half the disk", e.Own.Bytes())
	}
	written := make(chan struct{})
	go func() {
		defer close(written)
		for i := range int64(64) { // every part of the disk once, in no particular order
			d.WriteDisk(d.b.ctx, diskName, 5, extent.Extent{Off: i * 37 % 64 * (mib / 8), Len: mib / 8})
		}
	}()
	d.wantContent(t, s, then)
	<-written
	d.wantContent(t, s, then)
	tail := make([]byte, 1000)
	if n, err := s.ReadAt(tail, diskSize-512); n != 512 || err == nil || !bytes.Equal(tail[:n], then[diskSize-512:]) {
		t.Errorf("read beyond the end: %d bytes, %v, want the last 512 and an error", n, err)
	}
	d.b.must(t, s.Close(d.b.ctx))
	d.b.must(t, s.Close(d.b.ctx))
	d.wantNothingLeft(t)
	d.wantStatus(t, vmm.StatusRunning)
}

// reportsChanges checks the changes that snapshots report, some of which are kept.
func reportsChanges(t *testing.T, d *diskRig) {
	kept := bytes.Clone(d.content)
	known := false
	for i := range int64(6) {
		s := d.prepare(t, 64*mib)
		d.write(t, byte(10+i), i*mib, mib/4)
		then := d.fix(t, s)
		d.write(t, byte(20+i), i*mib+mib/2, 4096)
		e := d.open(t, s)
		if e.Known != known {
			t.Fatalf("snapshot %d: changes are known: %v, want %v", i, e.Known, known)
		}
		if known {
			wantSame(t, kept, then, e.Changed, "has changed since the last snapshot that was kept, but is not reported")
			if e.Changed.Bytes() > diskSize/2 {
				t.Errorf("snapshot %d: %d bytes are reported as changed, want fewer", i, e.Changed.Bytes())
			}
		}
		d.wantContent(t, s, then)
		if i == 3 {
			s.Keep()
		}
		d.b.must(t, s.Close(d.b.ctx))
		if i == 1 {
			s.Keep()
		}
		if i == 1 || i == 3 {
			kept, known = then, true
		}
	}
	d.wantNothingLeft(t)
}

// reportsNewParts opens a snapshot while the guest writes to parts of the disk that its topmost image
// did not hold. The previous snapshot has no data for them, so they must count as changed.
func reportsNewParts(t *testing.T, d *diskRig) {
	first := d.prepare(t, 64*mib)
	d.fix(t, first)
	held := d.open(t, first).Own
	first.Keep()
	d.b.must(t, first.Close(d.b.ctx))

	s := d.prepare(t, 64*mib)
	then := d.fix(t, s)
	written := make(chan error, 1)
	go func() {
		var err error
		for off := int64(0); off+4096 <= diskSize && err == nil; off += 64 << 10 {
			err = d.WriteDisk(d.b.ctx, diskName, 1, extent.Extent{Off: off, Len: 4096})
		}
		written <- err
	}()
	e := d.open(t, s)
	d.b.must(t, <-written)
	if missing := e.Own.Subtract(held).Subtract(e.Changed); !missing.Empty() {
		t.Errorf("%v are new in the disk's image, but not reported as changed", missing)
	}
	d.wantContent(t, s, then)
	d.b.must(t, s.Close(d.b.ctx))
}

// givesUpForTheGuest fills the scratch file. The guest's writes must succeed.
func givesUpForTheGuest(t *testing.T, d *diskRig) {
	s := d.prepare(t, mib)
	d.fix(t, s)
	d.open(t, s)
	d.write(t, 1, 0, 6*mib)
	if err := s.Intact(d.b.ctx); !errors.Is(err, vmm.ErrSnapshotBroken) {
		t.Errorf("a snapshot whose scratch file is full: %v, want ErrSnapshotBroken", err)
	}
	if _, err := s.ReadAt(make([]byte, 512), 7*mib); !errors.Is(err, vmm.ErrSnapshotBroken) {
		t.Errorf("read it: %v, want ErrSnapshotBroken", err)
	}
	d.wantStatus(t, vmm.StatusRunning)
	d.b.must(t, s.Close(d.b.ctx))
	d.wantNothingLeft(t)

	next := d.prepare(t, 64*mib)
	then := d.fix(t, next)
	d.open(t, next)
	d.wantContent(t, next, then)
}

// keepsNoReleasedParts overwrites more than fits into the scratch file, but releases most of it first.
func keepsNoReleasedParts(t *testing.T, d *diskRig) {
	s := d.prepare(t, mib)
	then := d.fix(t, s)
	d.open(t, s)
	d.write(t, 1, mib, mib/16) // a part may be released after it was copied
	needed := extent.Extent{Off: 5*mib - 4096, Len: 8192}
	d.b.must(t, s.Release(d.b.ctx, extent.Of(extent.Extent{Len: diskSize}).Subtract(extent.Of(needed))))
	d.write(t, 2, 0, diskSize)
	got := make([]byte, needed.Len)
	if _, err := s.ReadAt(got, needed.Off); err != nil || !bytes.Equal(got, then[needed.Off:needed.End()]) {
		t.Errorf("the part that was not released has changed (%v)", err)
	}
	if _, err := s.ReadAt(got, 2*mib); err == nil {
		t.Error("a part was read whose old content was not kept")
	}
	d.b.must(t, s.Intact(d.b.ctx))
	s.Keep()
	d.b.must(t, s.Close(d.b.ctx))

	next := d.prepare(t, 64*mib)
	now := d.fix(t, next)
	wantSame(t, then, now, d.open(t, next).Changed, "was written after its release, but is not reported")
	d.wantContent(t, next, now)
}

func fixesOnlyStoppedGuests(t *testing.T, d *diskRig) {
	s := d.prepare(t, 64*mib)
	if err := s.Fix(d.b.ctx); !errors.Is(err, vmm.ErrNotStopped) {
		t.Errorf("fix the instant of a running guest: %v, want ErrNotStopped", err)
	}
	if _, err := s.Open(d.b.ctx); err == nil {
		t.Error("a snapshot without an instant was opened")
	}
	d.b.must(t, s.Close(d.b.ctx))
	d.wantNothingLeft(t)
}

// removesLeftovers checks that the end of an agent during a snapshot does not harm the guest.
func removesLeftovers(t *testing.T, d *diskRig) {
	s := d.prepare(t, 64*mib)
	d.fix(t, s)
	d.open(t, s)
	d.write(t, 1, 0, mib)
	s.Keep()
	d.b.must(t, d.Detach())
	again, err := d.Reattach(d.b.ctx)
	d.b.must(t, err)
	d.Guest = again
	d.wantNothingLeft(t)
	if _, err := s.ReadAt(make([]byte, 512), 0); err == nil {
		t.Error("a snapshot of the old handle is still readable")
	}
	d.write(t, 2, mib/2, mib)
	next := d.prepare(t, 64*mib)
	then := d.fix(t, next)
	if e := d.open(t, next); e.Known {
		t.Error("the new handle reports changes since a snapshot that it does not know")
	}
	d.wantContent(t, next, then)
}

func refusesReadOnlyDisks(t *testing.T, d *diskRig) {
	if s, err := d.snapshot(t, fixedName, mib); !errors.Is(err, vmm.ErrUnsupported) {
		if err == nil {
			s.Close(d.b.ctx)
		}
		t.Errorf("snapshot of a read-only disk: %v, want ErrUnsupported", err)
	}
}
