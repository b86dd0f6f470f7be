package capture

import (
	"errors"

	"fermata/nodeagent/internal/spill"
)

// A chunk that the guest is about to overwrite is saved whole, with one read into a slab of the pool. That is
// several times faster than unit by unit.

// slab is a piece of a pool's memory, as large as a chunk. The lock of its chunk guards it.
type slab struct {
	bytes []byte // nil while they are only on the disk
	held  bitmap // the units whose pre-images are in it

	// See spiller.go:
	lent  bool          // bytes are being written to the disk; guarded by pool.mu
	piece *spill.Piece  // nil unless they are on the disk
	back  *spill.Buffer // holds them once they have been read from there
}

// saveStep saves what a fault is going to open, and returns the units that may be opened. It returns
// ErrOverBudget if not even the written unit can be saved.
//
// Preconditions: the chunk is locked, and c still has to sweep it.
func (c *Snapshot) saveStep(ref chunkRef, ch *chunk, unit int) (first, n int, err error) {
	count := ref.region.unitCount(ref.index)
	s := c.tracker.stepAt(ref, ch, unit, ch.hot == c.arm)
	c.copyAhead(ref, s.direction)
	spills := c.pool.budget.spiller.ready()
	if s.whole {
		ch.costly = c.number
		generous := s.certain || spills && !c.pool.isOnLastSlab()
		if err := c.saveWhole(ref, ch, generous); err != nil && !errors.Is(err, ErrOverBudget) {
			return 0, 0, err
		}
	}
	switch {
	case ch.saved.count() == count:
		return 0, count, nil
	case ch.reached && c.tracker.keepsHuge(ref.region) && ref.region.has(ref.region.chunkExtent(ref.index)):
		return 0, 0, ErrOverBudget // the sweep is about to open all of it
	}
	if first, n, err = c.saveAround(ref, ch, unit, s); spills && errors.Is(err, ErrOverBudget) {
		return 0, count, c.saveWhole(ref, ch, true)
	}
	return first, n, err
}

// saveWhole saves all units of a chunk that are not saved yet. For certain, see pool.takeSlab. It returns
// ErrOverBudget as save does.
//
// Preconditions: those of save, for these units.
func (c *Snapshot) saveWhole(ref chunkRef, ch *chunk, certain bool) error {
	r := ref.region
	var rest bitmap
	rest.add(0, r.unitCount(ref.index))
	for i := range rest {
		rest[i] &^= ch.saved[i]
	}
	if rest.empty() {
		return nil
	}
	all := r.chunkExtent(ref.index)
	if !r.has(all) {
		return ErrOverBudget
	}
	s := c.pool.takeSlab(certain)
	if s == nil {
		return ErrOverBudget
	}
	for first, n := range rest.runs() {
		at := int64(first) * r.unit
		if err := r.readFor(c, s.bytes[at:][:int64(n)*r.unit], all.Off+at); err != nil {
			c.pool.putSlab(s)
			return err
		}
	}
	s.held, ch.whole = rest, s
	ch.saved.add(0, r.unitCount(ref.index))
	c.pool.budget.spiller.offer(c, ref)
	return nil
}

// holds reports whether the slab has the pre-images of n bytes at begin. s may be nil.
func (s *slab) holds(unit, begin, n int64) bool {
	if s == nil {
		return false
	}
	for u := begin / unit; u*unit < begin+n; u++ {
		if !s.held.has(int(u)) {
			return false
		}
	}
	return true
}

// overlayWhole is like overlay, for the pre-images in the chunk's slab.
//
// Preconditions: the chunk is locked.
func (s *Source) overlayWhole(ch *chunk, p []byte, begin int64) {
	if ch.whole == nil {
		return
	}
	unit, end := s.region.unit, begin+int64(len(p))
	for first, n := range ch.whole.held.runs() {
		if from, to := max(int64(first)*unit, begin), min(int64(first+n)*unit, end); from < to {
			copy(p[from-begin:to-begin], ch.whole.bytes[from:to])
		}
	}
	first := int((begin + unit - 1) / unit)
	if ch.whole.held.remove(first, int(end/unit)-first); ch.whole.held.empty() {
		s.cut.pool.putSlab(ch.whole)
		ch.whole = nil
	}
}
