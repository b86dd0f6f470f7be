package capture

import (
	"bytes"
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/vmm/uffd"
)

// holeRelay answers the faults of missing pages with zeros, as a pager.Link does for memory that has arrived.
type holeRelay struct {
	arrivedRelay
	lacking *atomic.Bool // only half of the first chunk has arrived
}

func (holeRelay) Check() error { return nil }

func (r holeRelay) Await(context.Context, string, extent.Extent) error {
	r.lacking.Store(false)
	return nil
}

func (r holeRelay) Has(_ string, e extent.Extent) bool {
	return !r.lacking.Load() || e.End() <= chunkBytes/2
}

func (r holeRelay) Serve(handle func([]uffd.Fault)) error {
	return r.fd.Serve(func(faults []uffd.Fault) {
		for i, f := range faults {
			page := uffd.Range{Addr: f.Addr, Len: pageBytes}
			if !f.Missing {
				handle(faults[i : i+1])
			} else if errors.Join(r.fd.Fill(f.Addr, zeroChunk[:pageBytes], pageBytes), r.fd.Wake(page)) != nil {
				r.fd.Stop()
			}
		}
	})
}

// lazyMemory returns restored memory whose first chunks have data in their first halves. All else is missing.
func lazyMemory(t *testing.T, chunks int) *ownMemory {
	t.Helper()
	mustrun.Need(t, mustrun.Root, mustrun.HugePages)
	check(t, uffd.ProbeJoin())
	b, mem := mapOwn(t, true)
	m := &ownMemory{t: t, mem: mem, kept: make([]byte, ownBytes)}
	fd, err := uffd.New()
	check(t, err)
	check(t, fd.RegisterMissing(uffd.Range{Addr: b.Addr, Len: ownBytes}))
	for i := range chunks {
		data := bytes.Repeat([]byte{1}, chunkBytes/2)
		copy(m.kept[i*chunkBytes:], data)
		check(t, fd.Fill(b.Addr+uint64(i)*chunkBytes, data, pageBytes))
	}
	b.Joinable = true
	relay := holeRelay{arrivedRelay{fd: fd}, new(atomic.Bool)}
	m.Tracker, err = NewBudget(64<<20).TrackRelayed(os.Getpid(), []Block{b}, relay)
	check(t, err)
	t.Cleanup(func() { check(t, m.Close()) })
	check(t, m.Begin(t.Context()))
	return m
}

func (m *ownMemory) joinAll(scratch []byte, mayCompare func() bool) {
	m.t.Helper()
	for off := int64(0); off < ownBytes; off += chunkBytes {
		err := m.Join("ram0", off, scratch, mayCompare)
		for errors.Is(err, unix.EAGAIN) { // the kernel was using a page
			err = m.Join("ram0", off, scratch, mayCompare)
		}
		check(m.t, err)
	}
	m.wantHuge("after the joining")
}

func (m *ownMemory) wantWritten(want int64) {
	m.t.Helper()
	if written, err := m.Written("ram0"); err != nil || written.Bytes() != want {
		m.t.Errorf("%d bytes count as written (%v), want %d", written.Bytes(), err, want)
	}
}

func always() bool { return true }

func TestJoin_KeepsTrackOfWrites(t *testing.T) {
	m := lazyMemory(t, ownBytes/chunkBytes)
	m.joinAll(make([]byte, 2*chunkBytes), always)
	m.wantWritten(0)
	m.fill(maxUnits-1, 1, 2)
	m.wantWritten(chunkBytes)
	check(t, m.checkpoint(nothing, func() { m.scatter(3) }))
	m.mustCheckpoint()
	m.wantHuge("after checkpoints")
}

func TestJoin_NoticesAWriteWithoutAFault(t *testing.T) {
	for name, call := range map[string]int{"protection was lost before": 1, "while it is lifted": 2} {
		t.Run(name, func(t *testing.T) {
			m, calls := lazyMemory(t, ownBytes/chunkBytes), 0
			first := m.regions[0].units(0, 0, maxUnits)
			m.joinAll(make([]byte, 2*chunkBytes), func() bool { // Join asks before each reading
				if calls++; calls == call {
					part := first
					if call == 1 {
						part.Len = pageBytes
					}
					check(t, m.fd.Unprotect(part))
					if m.fill(0, 1, 2); call == 2 {
						check(t, m.fd.Protect(part))
					}
				}
				return true
			})
			m.wantWritten(chunkBytes)
			m.mustCheckpoint()
		})
	}
}

func TestJoin_ReadsNothingThatItMayNotCompare(t *testing.T) {
	m, scratch := lazyMemory(t, ownBytes/chunkBytes), make([]byte, 2*chunkBytes)
	m.joinAll(scratch, func() bool { return false })
	if m.wantWritten(ownBytes); !isZero(scratch) {
		t.Error("memory was read")
	}
}

func TestJoin_LeavesMissingPagesToTheFiller(t *testing.T) {
	m := lazyMemory(t, 1)
	m.relay.(holeRelay).lacking.Store(true)
	m.fill(0, 1, 2)
	check(t, m.mend(chunkRef{m.regions[0], 0}))
	if err := m.Join("ram0", 0, make([]byte, 2*chunkBytes), always); err == nil {
		t.Error("a chunk that has not arrived was joined")
	}
	if end, err := m.regions[0].holes.end(chunkBytes/2, chunkBytes); err != nil || end != chunkBytes {
		t.Errorf("the missing pages end at %d (%v), want %d", end, err, chunkBytes)
	}
}

func TestJoin_FollowsTheFirstWriteToAHole(t *testing.T) {
	m := lazyMemory(t, 0)
	m.fill(5, 1, 2)
	check(t, m.Arm(t.Context(), false))
	m.scatter(3)
	m.mustCheckpoint()
	m.wantHuge("after writes far from a cut, and near one")
}

func TestJoin_ReturnsToAHoleThatWasFirstWrittenDuringACheckpoint(t *testing.T) {
	m := lazyMemory(t, 0)
	check(t, m.checkpoint(func() { m.scatter(2) }, nothing))
	m.mustCheckpoint()
	m.wantHuge("after the next checkpoint")
	m.wantWritten(0)
}

// The sweep waits for the whole chunk, which takes long if the repository is slow.
func TestSnapshot_LetsAWriterPassWhileTheRestOfItsChunkArrives(t *testing.T) {
	m := lazyMemory(t, 1)
	m.fill(0, 1, 2)
	check(t, m.checkpoint(nothing, func() {
		lacking, c, ref := m.relay.(holeRelay).lacking, m.cut.Load(), chunkRef{m.regions[0], 0}
		lacking.Store(true)
		defer lacking.Store(false)
		ch := ref.chunk()
		check(t, c.reach(ch))
		ch.mu.Lock()
		defer ch.mu.Unlock()
		_, _, err := c.saveStep(ref, ch, 0)
		check(t, err)
	}))
}

func TestSnapshot_FetchesAChunkForAWriterBeforeTheSweep(t *testing.T) {
	m := lazyMemory(t, 2)
	m.fill(maxUnits, 1, 2)
	check(t, m.checkpoint(nothing, func() {
		m.relay.(holeRelay).lacking.Store(true)
		m.fill(maxUnits, 1, 3)
	}))
}
