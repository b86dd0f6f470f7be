package capture

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"fermata/imageio/extent"
	"fermata/nodeagent/storage"
)

// sweepBytes is how much of a chunk a Source reads at a time. A write of the guest to that chunk
// waits meanwhile, some 50 µs.
const sweepBytes = 256 << 10

// Source is one memory block as it was at the cut. Reading it is the sweep.
//
// Concurrency: several goroutines may call ReadAt.
type Source struct {
	cut    *Snapshot
	region *region
	taken  extent.Set // chunks that the cut takes; immutable
	change extent.Set // chunks that may have been written to since the cut's base; immutable
}

var _ io.ReaderAt = (*Source)(nil)

// Source returns the memory block with the given name. It may only be called once for each block,
// before any part of the block is read.
func (c *Snapshot) Source(name string) (*Source, error) {
	i := slices.IndexFunc(c.tracker.regions, func(r *region) bool { return r.name == name })
	if i < 0 {
		return nil, fmt.Errorf("memory %s is not tracked", name)
	}
	return c.source(c.tracker.regions[i]), nil
}

// Open implements Instant. It returns the Sources of all memory blocks.
func (c *Snapshot) Open(context.Context) ([]Object, error) {
	objects := make([]Object, 0, len(c.tracker.regions))
	for _, r := range c.tracker.regions {
		objects = append(objects, Object{storage.KindMemory, r.name, c.source(r)})
	}
	return objects, nil
}

func (c *Snapshot) source(r *region) *Source {
	s := &Source{
		cut: c, region: r,
		taken:  c.extents(r, func(ch *chunk) bool { return ch.capturing }),
		change: c.extents(r, func(ch *chunk) bool { return ch.changed }),
	}
	if c.fine {
		s.change = c.changedUnits(r, s.change)
	}
	c.taken.Add(s.taken.Bytes())
	return s
}

// Size returns the size of the block, including holes, in bytes.
func (s *Source) Size() int64 { return s.region.size }

// Data returns the chunks that the cut takes. In a full cut, all other chunks are zero. In an
// incremental one, they are the same as at its base.
func (s *Source) Data() extent.Set { return s.taken }

// Changed returns the chunks, or after SetFine the pages, that may have been written to since the cut's base.
func (s *Source) Changed() extent.Set { return s.change }

// Full reports whether the cut takes all memory.
func (s *Source) Full() bool { return s.cut.full }

// Urgent returns the offset of a chunk for which a writer is waiting. ok is false if there is none.
func (s *Source) Urgent() (off int64, ok bool) {
	s.cut.mu.Lock()
	defer s.cut.mu.Unlock()
	for _, w := range s.cut.waits {
		if w.region == s.region {
			return int64(w.index) * chunkBytes, true
		}
	}
	return 0, false
}

// ReadAt implements io.ReaderAt. Each byte may only be read once: afterwards the guest may change
// it, and a second read may return the new content.
func (s *Source) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 || off >= s.region.size {
		return 0, io.EOF
	}
	done := 0
	for done < len(p) && off < s.region.size {
		n := int(min(int64(len(p)-done), sweepBytes-off%sweepBytes, s.region.size-off))
		if s.region.unit > sweepBytes {
			n = int(min(int64(len(p)-done), chunkBytes-off%chunkBytes, s.region.size-off))
		}
		if err := s.sweep(p[done:done+n], off); err != nil {
			return done, err
		}
		if s.cut.loss.Load() != nil {
			return done, s.cut.spoilt()
		}
		done, off = done+n, off+int64(n)
	}
	if done < len(p) {
		return done, io.EOF
	}
	return done, nil
}

// sweep reads a piece of one chunk as it was at the cut, and releases the writers that were waiting
// for it.
func (s *Source) sweep(p []byte, off int64) error {
	ref := chunkRef{s.region, int(off / chunkBytes)}
	ch := ref.chunk()
	err := s.cut.reach(ch)
	ch.mu.Lock()
	ch.meet(s.cut)
	saved := ch.whole.holds(s.region.unit, off%chunkBytes, int64(len(p)))
	ch.mu.Unlock()
	// The chunk is not locked here, so writes of the guest do not wait for the read. A unit that
	// changes meanwhile has a pre-image by then, which replaces what was read.
	if err == nil {
		err = s.region.await(s.cut.lasts, s.region.chunkExtent(ref.index))
	}
	if err == nil && !saved {
		err = s.region.readFor(s.cut, p, off)
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if s.cut.ended.Load() {
		s.cut.mu.Lock()
		defer s.cut.mu.Unlock()
		return s.cut.err
	}
	if err != nil || !ch.capturing {
		return err
	}
	unit := s.region.unit
	begin := off - int64(ref.index)*chunkBytes
	end := begin + int64(len(p))
	// What was read belongs to the cut if it is still protected after the read.
	if err := s.cut.verify(ref, ch, int(begin/unit), int((end+unit-1)/unit-begin/unit)); err != nil {
		return err
	}
	s.overlay(ch, p, begin)
	s.overlayWhole(ch, p, begin)
	// Only whole units count as swept. The rest of a unit is still to be read, so it must not
	// change.
	first, last := int((begin+unit-1)/unit), int(end/unit)
	ch.saved.add(first, max(last-first, 0))
	var open bitmap
	for u := first; u < last; u++ {
		if ch.blocked.has(u) {
			open.set(u)
		}
	}
	if s.swept(ref, ch) {
		ch.capturing, ch.settled = false, true
		return s.cut.tracker.openBlocked(s.cut, ref, ch)
	}
	if open.empty() || s.cut.tracker.keepsHuge(s.region) {
		return nil
	}
	for u, n := range open.runs() {
		ch.blocked.remove(u, n)
		if err := s.cut.tracker.openUnits(ref, ch, u, n); err != nil {
			return err
		}
	}
	if ch.blocked.empty() {
		s.cut.waited(time.Since(s.cut.unblock(ref)))
	}
	return nil
}

// swept reports whether every unit of a chunk has been swept or saved, and all its pre-images have
// been read.
//
// Preconditions: the chunk is locked.
func (s *Source) swept(ref chunkRef, ch *chunk) bool {
	return ch.saved.count() == s.region.unitCount(ref.index) && ch.images == noSlot && ch.whole == nil
}

// overlay replaces the units in p that have a pre-image by that pre-image. p was read from the chunk
// at offset begin. overlay frees the pre-images that lie completely in p.
//
// Preconditions: the chunk is locked.
func (s *Source) overlay(ch *chunk, p []byte, begin int64) {
	pool, unit := s.cut.pool, s.region.unit
	end := begin + int64(len(p))
	prev := int32(noSlot)
	for i := ch.images; i != noSlot; {
		slot, b := pool.at(i)
		at := int64(slot.unit) * unit
		from, to := max(at, begin), min(at+unit, end)
		if from < to {
			copy(p[from-begin:to-begin], b[from-at:to-at])
		}
		if at < begin || at+unit > end {
			prev, i = i, slot.next
			continue
		}
		if prev == noSlot {
			ch.images = slot.next
		} else {
			pool.relink(prev, slot.next)
		}
		pool.put(i)
		i = slot.next
	}
}
