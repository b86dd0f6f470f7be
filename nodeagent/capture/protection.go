package capture

import (
	"context"
	"errors"
	"fmt"
)

// The kernel can drop the write protection of a page without notice (see uffd.FD.Exposed). The guest
// then writes to the page without a fault. So a Tracker does not trust the protection, but reads the
// page tables. A loss stays visible there until the Tracker itself protects or opens the page, which
// lets it check everything while the guest runs:
//
//   - Arm treats a page that has lost its protection as written.
//   - A cut checks each unit after it has taken the unit's content, and before it opens the unit.
//   - Snapshot.Whole checks the rest, which the cut takes for unchanged.
//
// If a page loses its protection after Arm, the guest may have overwritten what the page held at the cut.
// The cut then fails with ErrExposed.

// ErrExposed means that the kernel has dropped the write protection of memory while a cut needed it.
// The next cut takes that memory again.
var ErrExposed = errors.New("guest memory lost its write protection during the checkpoint")

// protect write-protects n units of a chunk, beginning with first.
//
// Preconditions: the chunk is locked, and the next cut takes these units.
func (t *Tracker) protect(ref chunkRef, first, n int) error {
	ref.chunk().faults = 0
	ref.chunk().wide.Store(false)
	ref.notePartial(n)
	var err error
	switch units := ref.region.units(ref.index, first, n); {
	case ref.region.huge && t.relay == nil:
		err = t.protectHuge(ref.chunk(), units)
	case ref.region.anonymous && t.relay == nil: // with a relay, pages that do not exist fault anyway
		err = t.fd.ProtectAnonymous(units)
	default:
		err = t.fd.Protect(units)
	}
	if err != nil {
		return fmt.Errorf("protect memory %s: %w", ref.region.name, err)
	}
	return nil
}

// protectRest protects the chunks that have never been protected. It takes one at a time, because the
// process cannot map memory during each call.
func (t *Tracker) protectRest(ctx context.Context) error {
	return t.eachStripe(ctx, func(ctx context.Context, s *stripe) error {
		return s.each(ctx, s.protected, s.end, func(ref chunkRef, _ *chunk) error {
			if err := t.protect(ref, 0, s.region.unitCount(ref.index)); err != nil {
				return err
			}
			s.protected++
			t.done.Add(chunkBytes)
			return nil
		})
	})
}

// checkRegistered returns uffd.ErrRevoked if the watchdog has ended the protection of a region.
func (t *Tracker) checkRegistered(r *region) error {
	if r.anonymous {
		return t.fd.CheckRegistered(r.addr)
	}
	return t.fd.Protect(r.units(0, 0, 1))
}

// exposed returns those of n units of a chunk, beginning with first, that are neither open nor protected.
//
// Preconditions: the chunk is locked.
func (t *Tracker) exposed(ref chunkRef, ch *chunk, first, n int) (exposed bitmap, err error) {
	r := ref.region
	var closed bitmap
	closed.add(first, n)
	for i := range closed {
		closed[i] &^= ch.open[i]
	}
	begin := r.units(ref.index, 0, 0).Addr
	found := func(addr uint64) { exposed.set(int(int64(addr-begin) / r.unit)) }
	look := t.fd.Exposed
	if r.anonymous && t.relay != nil {
		look = t.fd.ExposedPresent
	}
	for first, n := range closed.runs() {
		if err := look(r.units(ref.index, first, n), found); err != nil {
			return exposed, fmt.Errorf("memory %s: %w", r.name, err)
		}
	}
	return exposed, nil
}

// openExposed treats the units that have lost their protection as written. Shared memory keeps its
// protection unless the process maps it anew, so it is left out until a cut has found a loss.
func (t *Tracker) openExposed(ctx context.Context) error {
	err := t.eachStripe(ctx, func(ctx context.Context, s *stripe) error {
		if !t.mayBeExposed(s.region) {
			return nil
		}
		return s.each(ctx, s.begin, s.protected, func(ref chunkRef, ch *chunk) error {
			t.done.Add(chunkBytes)
			return t.openExposedUnits(ref, ch)
		})
	})
	if err != nil && ctx.Err() == nil {
		t.fail(err)
	}
	return err
}

func (t *Tracker) mayBeExposed(r *region) bool { return r.anonymous || t.lossy.Load() }

// openExposedUnits opens a chunk if one of its units has lost its protection.
//
// Preconditions: the chunk is locked, and no cut is in use.
func (t *Tracker) openExposedUnits(ref chunkRef, ch *chunk) error {
	exposed, err := t.exposed(ref, ch, 0, ref.region.unitCount(ref.index))
	if err != nil || exposed.empty() {
		return err
	}
	return t.openUnits(ref, ch, 0, ref.region.unitCount(ref.index))
}

// verify spoils the cut if it depends on the protection of n units of a chunk, beginning with first, and
// one of them has lost it. An error means that the page tables could not be read.
//
// Preconditions: the chunk is locked, and has met c.
func (c *Snapshot) verify(ref chunkRef, ch *chunk, first, n int) error {
	if ch.settled || c.ended.Load() || c.loss.Load() != nil {
		return nil
	}
	exposed, err := c.tracker.exposed(ref, ch, first, n)
	if err != nil || exposed.empty() {
		return err
	}
	r := ref.region
	loss := fmt.Errorf("%w: a balloon or the host's kernel has replaced pages of %s near offset %#x",
		ErrExposed, r.name, r.chunkExtent(ref.index).Off)
	c.loss.CompareAndSwap(nil, &loss)
	c.tracker.lossy.Store(true)
	return nil
}

// verifyRest verifies the chunks that were not swept.
func (c *Snapshot) verifyRest(ctx context.Context) error {
	return c.tracker.eachStripe(ctx, func(ctx context.Context, s *stripe) error {
		return s.each(ctx, s.begin, s.end, func(ref chunkRef, ch *chunk) error {
			if c.ended.Load() { // the chunk may have met a later cut
				return nil
			}
			ch.meet(c)
			err := c.verify(ref, ch, 0, s.region.unitCount(ref.index))
			ch.settled = err == nil && !ch.capturing
			return err
		})
	})
}
