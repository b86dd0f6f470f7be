package capture

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// A guest that writes all over a large working set reaches its chunks faster than they can be copied. It stands
// still after the cut until all of them are, and pays for the faults as well. If it may be paused for that long,
// the set stays open and all processors copy it during the pause.

const (
	// leastHot is the smallest working set that counts as hot. The faults of a smaller one take a few
	// milliseconds, which is not worth a longer pause.
	leastHot = 128 << 20

	// copyRate is how many bytes one processor copies in a second, at least.
	copyRate = 2 << 30

	// maxCopiers bounds the threads that copy during a pause. More would wait for the memory bus.
	maxCopiers = 8

	// studySlice is the time between two looks at the guest's writes.
	studySlice = 10 * time.Millisecond
)

// Allowance says what a cut may spend on a hot working set.
type Allowance struct {
	Pause     time.Duration // by how much the pause may grow; with 0, the set is copied while the guest runs
	KeepBytes int64         // part of the Budget that others count on
}

// Study watches the guest's writes for a moment. If it has a hot working set, Study prepares memory for a copy of
// it, and decides whether the next cut copies it during the pause. Otherwise it prepares as much memory as the last
// cut has used. It returns at once if Arm has found little written, and does not watch a set that is known.
//
// Preconditions: Arm has succeeded. Concurrency and errors: as for Arm.
func (t *Tracker) Study(ctx context.Context, a Allowance) error {
	if t.pool == nil || t.fine.Load() {
		return nil
	}
	if confirmed, err := t.confirmKnown(ctx, a); confirmed || err != nil || t.protected < t.leastHot {
		return err
	}
	hot, err := t.findHot(ctx, t.room(a))
	if err != nil {
		return err
	}
	if len(hot) > 0 {
		return t.plan(ctx, hot, a)
	}
	if last := t.cut.Load(); last != nil { // a sequential writer would otherwise wait for new pages
		t.warm(ctx, min(last.pool.peakBytes(), t.protected)-warmBytes, a)
	}
	return t.protectOpen(ctx)
}

// room returns how much memory a hot working set may take.
func (t *Tracker) room(a Allowance) int64 { return t.budget.Free() - t.budget.spared() - a.KeepBytes }

// covers reports whether the pause may copy size bytes.
func (a Allowance) covers(size int64) bool {
	return float64(size) <= copyRate*float64(copiers())*a.Pause.Seconds()
}

// warm prepares more memory for pre-images. It returns false if ctx has ended, or the budget has no room.
func (t *Tracker) warm(ctx context.Context, size int64, a Allowance) bool {
	t.toDo.Add(max(size, 0))
	for ; size > 0; size -= slabBytes {
		if ctx.Err() != nil || !t.pool.warmSlab(t.budget.spared()+a.KeepBytes) {
			return false
		}
		t.done.Add(slabBytes)
	}
	return true
}

// findHot returns the chunks that the guest has written to while it outran a copying thread. It returns none if they
// are too few, or have more than room bytes.
func (t *Tracker) findHot(ctx context.Context, room int64) ([]chunkRef, error) {
	t.armed.Store(false) // one fault for each chunk is enough
	defer t.armed.Store(true)
	var before int64
	for looked := time.Now(); ; {
		select {
		case <-time.After(studySlice):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		open := t.openChunks()
		now := int64(len(open)) * chunkBytes
		switch outruns := float64(now-before) > copyRate*time.Since(looked).Seconds(); {
		case now > room, !outruns && now < t.leastHot:
			return nil, nil
		case !outruns:
			return open, nil
		}
		before, looked = now, time.Now()
	}
}

// plan makes chunks the hot working set of the next cut, if there is memory for their copies.
func (t *Tracker) plan(ctx context.Context, hot []chunkRef, a Allowance) error {
	size := int64(len(hot)) * chunkBytes
	if !t.warm(ctx, size, a) {
		return context.Cause(ctx) // nil if another guest has taken the room
	}
	if markHot(hot, t.arms.Load()); a.covers(size) {
		t.inPause = a.Pause
	}
	return nil
}

func markHot(chunks []chunkRef, arm uint64) {
	for _, ref := range chunks {
		ch := ref.chunk()
		ch.mu.Lock()
		ch.hot = arm
		ch.mu.Unlock()
	}
}

func copiers() int { return min(runtime.NumCPU(), maxCopiers) }

// staysOpen reports whether the next cut copies a chunk during the pause, so that it needs no protection.
//
// Preconditions: the chunk is locked.
func (t *Tracker) staysOpen(ch *chunk) bool { return t.inPause > 0 && ch.hot == t.arms.Load() }

// copyHot saves the hot ones among the chunks during the pause, until the time for that is used up.
func (t *Tracker) copyHot(c *Snapshot, refs []chunkRef) error {
	if t.inPause == 0 {
		return nil
	}
	deadline := time.Now().Add(t.inPause)
	var copied atomic.Int64
	err := eachChunk(refs, copiers(), func(ref chunkRef, ch *chunk) error {
		if !ch.meet(c) || !t.staysOpen(ch) || ch.whole != nil || !time.Now().Before(deadline) {
			return nil
		}
		err := c.saveWhole(ref, ch, true)
		if err == nil {
			ch.costly = c.number
			copied.Add(ref.region.chunkExtent(ref.index).Len)
		}
		if errors.Is(err, ErrOverBudget) {
			return nil
		}
		return err
	})
	c.copiedHot = copied.Load()
	return err
}

// eachChunk calls f for chunks, each while it is locked, on the caller's thread and threads-1 others. A thread
// ends at its first error.
func eachChunk(refs []chunkRef, threads int, f func(chunkRef, *chunk) error) error {
	var next atomic.Int64
	work := func() error {
		for i := next.Add(1) - 1; i < int64(len(refs)); i = next.Add(1) - 1 {
			ch := refs[i].chunk()
			ch.mu.Lock()
			err := f(refs[i], ch)
			ch.mu.Unlock()
			if err != nil {
				return err
			}
		}
		return nil
	}
	var others errgroup.Group
	for range threads - 1 {
		others.Go(work)
	}
	return errors.Join(work(), others.Wait())
}
