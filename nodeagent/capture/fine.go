package capture

import (
	"fermata/imageio/extent"
	"fermata/imageio/repository"
)

// An idle guest writes to some hundred pages in a dozen chunks, however short the time. If cuts are frequent, a fault
// for each few pages costs far less than reading and hashing these chunks.

const (
	// fineFaults takes the place of denseFaults. So many faults take about as long as hashing the chunk.
	fineFaults = 32

	// A chunk that was opened whole before the last cut is opened whole at its first fault, except before one in
	// retryFine cuts.
	retryFine = 16
)

// SetFine says whether cuts follow each other within a second or so. Faults then open little memory at all times, and
// Source.Changed names pages. The reader of such a Source need not read the others, but must call Release.
//
// Concurrency: as for Arm.
func (t *Tracker) SetFine(fine bool) { t.fine.Store(fine) }

// writes says which units of a chunk may have been written to, as far back as the last cut but one that saw any.
type writes struct {
	recent  bitmap // units that were open in the time that chunk.touched names
	earlier uint64 // the value that chunk.touched had before
}

// mark records that units may change before cut n, and after the one before it.
//
// Preconditions: the chunk is locked.
func (ch *chunk) mark(n uint64, units *bitmap) {
	if n > ch.touched {
		ch.writes, ch.touched = writes{earlier: ch.touched}, n
	}
	for i := range units {
		ch.writes.recent[i] |= units[i]
	}
}

// since returns the units of a changed chunk that may differ from a cut.
func (w *writes) since(cut uint64) bitmap {
	if w.earlier > cut {
		return allUnits()
	}
	return w.recent
}

func allUnits() (b bitmap) {
	for i := range b {
		b[i] = ^uint64(0)
	}
	return b
}

// denseAt returns the number of scattered faults at which a chunk is opened whole.
//
// Preconditions: the chunk is locked.
func (t *Tracker) denseAt(ref chunkRef, ch *chunk) uint32 {
	switch {
	case !t.fine.Load():
		return denseFaults
	case ch.changed && ch.differs == allUnits() && (ch.seen+uint64(ref.index))%retryFine != 0:
		return 1
	}
	return fineFaults
}

// changedUnits returns the units of a region that may differ from the cut's base.
func (c *Snapshot) changedUnits(r *region, chunks extent.Set) (units extent.Set) {
	for i := range chunksOf(chunks) {
		ch, all := &r.chunks[i], r.chunkExtent(i)
		ch.mu.Lock()
		for first, n := range ch.differs.runs() {
			units.Add(all.Intersect(extent.Extent{Off: all.Off + int64(first)*r.unit, Len: int64(n) * r.unit}))
		}
		ch.mu.Unlock()
	}
	return units
}

var _ repository.Releaser = (*Source)(nil)

// Release ends the sweep of chunks that were read only in part. It frees their pre-images and their writers.
func (s *Source) Release(parts extent.Set) error {
	if !s.cut.fine {
		return nil
	}
	for i := range chunksOf(parts) {
		if err := s.cut.release(chunkRef{s.region, i}); err != nil {
			return err
		}
	}
	return nil
}

func (c *Snapshot) release(ref chunkRef) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if c.ended.Load() || !ch.meet(c) {
		return nil
	}
	// The units that were not read are unchanged only if they have kept their protection.
	if err := c.verify(ref, ch, 0, ref.region.unitCount(ref.index)); err != nil {
		return err
	}
	ch.capturing, ch.settled = false, true
	for ch.images != noSlot {
		slot, _ := c.pool.at(ch.images)
		c.pool.put(ch.images)
		ch.images = slot.next
	}
	if ch.whole != nil {
		c.pool.putSlab(ch.whole)
		ch.whole = nil
	}
	return c.tracker.openBlocked(c, ref, ch)
}
