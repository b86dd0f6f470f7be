package capture

import (
	"errors"
	"slices"
	"sync"

	"fermata/nodeagent/internal/spill"
)

// When the budget runs short, the slabs of chunks that the sweep has not reached go to the node's disk, and their
// memory serves the next writers. No fault touches the disk, and no lock is held meanwhile. So if the disk is full or
// hangs, writers wait for the sweep, as they do without one.

const (
	// spillWrites is the number of writes in flight.
	spillWrites = 4

	// spillReserve is the free memory below which slabs are spilled. Writers use it while the disk works.
	spillReserve = 3 * spillWrites * slabBytes
)

// SpillTo lets cuts move pre-images to a disk. Call it before the first Track.
func (b *Budget) SpillTo(disk *spill.Disk) {
	b.spiller = &spiller{budget: b, disk: disk, slabs: map[*Snapshot][]chunkRef{}}
}

// Spills reports whether there is a disk for pre-images that is in working order.
func (b *Budget) Spills() bool { return b.spiller.ready() }

// spiller serves all cuts of a node, because one guest may have the memory for which another waits. The methods of a
// nil spiller spill nothing.
//
// Concurrency: safe for use by several goroutines.
type spiller struct {
	budget *Budget     // immutable
	disk   *spill.Disk // immutable

	mu      sync.Mutex
	slabs   map[*Snapshot][]chunkRef // for each cut that lasts, the chunks that have got a slab; guarded by mu
	running int                      // number of goroutines; guarded by mu
	blocked bool                     // a writer has been blocked since one of them last looked; guarded by mu
}

func (s *spiller) ready() bool { return s != nil && s.disk.Ready() }

// reserve returns how much of the budget is to stay free.
func (s *spiller) reserve() int64 {
	if !s.ready() {
		return 0
	}
	return min(spillReserve, s.budget.size/2)
}

func (s *spiller) isShort() bool { return s.budget.Free() < s.reserve() }

// change calls f under the lock, and then starts a goroutine if there is work for one.
func (s *spiller) change(f func()) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f(); s.running < spillWrites && (s.blocked || s.isShort()) {
		s.running++
		go s.work()
	}
}

func (s *spiller) add(c *Snapshot) { s.change(func() { s.slabs[c] = nil }) }

func (s *spiller) remove(c *Snapshot) { s.change(func() { delete(s.slabs, c) }) }

// offer notes a chunk that has got a slab.
func (s *spiller) offer(c *Snapshot, ref chunkRef) {
	s.change(func() {
		if chunks, lasts := s.slabs[c]; lasts {
			s.slabs[c] = append(chunks, ref)
		}
	})
}

// noteBlocked says that a writer waits for memory.
func (s *spiller) noteBlocked() { s.change(func() { s.blocked = s.ready() }) }

func (s *spiller) work() {
	for {
		s.admitWriters()
		switch c, ref, more := s.next(); {
		case !more:
			return
		case c != nil && c.evict(ref, s.disk) != nil:
			s.offer(c, ref) // for a time at which the disk is ready again
		}
	}
}

// next returns the newest slab of the cut that has the most, or no cut if only writers need a look. Without more, the
// goroutine no longer counts as running.
func (s *spiller) next() (c *Snapshot, ref chunkRef, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for other, chunks := range s.slabs {
		if len(chunks) > len(s.slabs[c]) {
			c = other
		}
	}
	if c != nil && s.isShort() {
		last := len(s.slabs[c]) - 1
		ref, s.slabs[c] = s.slabs[c][last], s.slabs[c][:last]
		return c, ref, true
	}
	if !s.blocked {
		s.running--
	}
	return nil, ref, s.blocked
}

// admitWriters gives the free slabs to the writers that have waited longest.
func (s *spiller) admitWriters() {
	type waiter struct {
		cut *Snapshot
		wait
	}
	var all []waiter
	s.mu.Lock()
	s.blocked = false
	for c := range s.slabs {
		c.mu.Lock()
		for _, w := range c.waits {
			all = append(all, waiter{c, w})
		}
		c.mu.Unlock()
	}
	s.mu.Unlock()
	slices.SortFunc(all, func(a, b waiter) int { return a.since.Compare(b.since) })
	for _, w := range all {
		w.cut.tryAdmit(w.chunkRef)
	}
}

// tryAdmit is admit for writers that go on waiting if there is no memory for them.
func (c *Snapshot) tryAdmit(ref chunkRef) {
	if err := c.admit(ref); err != nil && !errors.Is(err, ErrOverBudget) {
		c.tracker.fail(err)
	}
}

// admit saves a chunk for which writers wait, and opens it.
func (c *Snapshot) admit(ref chunkRef) error {
	ch, count := ref.chunk(), ref.region.unitCount(ref.index)
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if c.ended.Load() || ch.blocked.empty() {
		return nil
	}
	if err := c.saveWhole(ref, ch, true); err != nil {
		return err
	}
	if err := c.verify(ref, ch, 0, count); err != nil {
		return err
	}
	ch.blocked.add(0, count)
	return c.tracker.openBlocked(c, ref, ch)
}

// evict moves the slab of a chunk to the disk, unless the sweep reaches the chunk first.
func (c *Snapshot) evict(ref chunkRef, disk *spill.Disk) error {
	ch := ref.chunk()
	stays := func() bool { return c.ended.Load() || ch.reached || ch.whole == nil || ch.whole.piece != nil }
	ch.mu.Lock()
	if stays() {
		ch.mu.Unlock()
		return nil
	}
	s := ch.whole
	s.clearUnheld(ref.region.unit)
	c.pool.lend(s)
	ch.mu.Unlock()

	piece, err := disk.Put(s.bytes)

	ch.mu.Lock()
	defer ch.mu.Unlock()
	if err == nil && stays() {
		piece.Free()
		piece = nil
	} else if err == nil {
		c.spilled.Add(slabBytes)
	}
	c.pool.takeBack(s, piece)
	return err
}

// clearUnheld clears what earlier users have left in a slab. That may be memory of another guest, or have been excluded
// since, and the kernel may drop it between the checksum and the write.
func (s *slab) clearUnheld(unit int64) {
	var end int64
	for first, n := range s.held.runs() {
		clear(s.bytes[end : int64(first)*unit])
		end = int64(first+n) * unit
	}
	clear(s.bytes[end:])
}

// reach keeps the slab of a chunk in memory for the sweep, and reads it back if it is on the disk.
func (c *Snapshot) reach(ch *chunk) error {
	var piece *spill.Piece
	ch.mu.Lock()
	if !c.ended.Load() && ch.meet(c) {
		if ch.reached = true; ch.whole != nil && ch.whole.bytes == nil {
			piece = ch.whole.piece
		}
	}
	ch.mu.Unlock()
	if piece == nil {
		return nil
	}
	back, err := piece.Read(c.lasts)
	if err != nil {
		return err
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if s := ch.whole; !c.ended.Load() && s != nil && s.bytes == nil {
		s.back, s.bytes = back, back.Bytes()
	} else {
		back.Release()
	}
	return nil
}

func (s *slab) freePiece() {
	if s.piece.Free(); s.back != nil {
		s.back.Release()
	}
}
