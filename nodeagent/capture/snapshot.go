package capture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/imageio/extent"
)

// ErrStalled means that a write of the guest had waited too long, so that the cut was abandoned to
// let the guest continue.
var ErrStalled = errors.New("guest waited too long for storage")

// Snapshot is a guest's memory as it was at a cut, which is read while the guest keeps running.
// The old content of each unit is taken exactly once. Usually the reader of a Source takes it; this
// reading is called the sweep. If the guest writes to the unit first, a fault handler saves it as a
// pre-image.
//
// Pre-images take memory from the Budget, or are spilled. When neither is possible, a guest that writes to a unit
// which the sweep has not reached waits. The sweep then reads that unit next (see Source.Urgent). If a write has
// waited for as long as the cut's patience, the cut is abandoned and all readers of a Source get
// ErrStalled.
//
// Concurrency: safe for use by several goroutines, except Keep.
type Snapshot struct {
	tracker  *Tracker
	number   uint64        // number of the cut, counted from 1; immutable
	base     uint64        // number of the cut that this one builds on, or 0; immutable
	arm      uint64        // number of the Arm before the cut; immutable
	full     bool          // the cut takes all memory, not only what was written since base; immutable
	fine     bool          // see Tracker.SetFine; immutable
	patience time.Duration // how long a write may wait; immutable
	pool     *pool         // pre-images; immutable
	hidden   Hidden        // immutable

	lasts  context.Context // ends with the cut; immutable
	expire context.CancelFunc
	ending sync.Once
	ended  atomic.Bool // the cut has ended; set before blocked writers are released

	loss atomic.Pointer[error] // the first loss of protection that spoils the cut, or nil

	faults  atomic.Uint64 // number of write faults
	longest atomic.Int64  // longest wait of a write, in nanoseconds
	taken   atomic.Int64  // size of what the sweep has to read, in bytes
	spilled atomic.Int64  // bytes that went to the disk
	copied  int64         // bytes copied during the pause; immutable after Tracker.Snapshot

	copiedHot int64 // the same for a hot working set, which copied does not include

	mu    sync.Mutex
	err   error       // why the cut has ended; guarded by mu
	waits []wait      // chunks with blocked writers, oldest first; guarded by mu
	stall *time.Timer // runs while waits is not empty; guarded by mu
}

// wait is a chunk with a blocked writer.
type wait struct {
	chunkRef
	since time.Time
}

// Hidden is memory that is not read and counts as zeros. It maps the names of memory blocks to
// ranges of whole pages.
type Hidden map[string]extent.Set

// Snapshot fixes the instant. The guest must be paused, and nothing may write to its memory until Snapshot
// returns. patience bounds how long a write of the guest may wait later. Hidden memory is not read
// for this cut. The Snapshot owns hidden from now on.
//
// The cost of a cut grows with what was written since Arm or Rearm, not with the size of memory.
//
// Preconditions: Arm has succeeded. On error there is no cut. Unless tracking has ended, the Tracker
// still knows what was written.
func (t *Tracker) Snapshot(patience time.Duration, hidden Hidden) (*Snapshot, error) {
	if err := t.Err(); err != nil {
		return nil, err
	}
	if t.pool == nil {
		return nil, errors.New("cut of memory that was not armed")
	}
	c := &Snapshot{
		tracker: t, number: t.cuts.Load() + 1, base: t.base, full: t.full, fine: t.fine.Load(),
		patience: patience, pool: t.pool, hidden: hidden, arm: t.arms.Load(),
	}
	c.lasts, c.expire = context.WithCancel(context.Background())
	t.pool = nil
	t.budget.spiller.add(c)
	// A page whose exclusion has changed since the base differs from it even if nobody has written
	// to it.
	for _, r := range t.regions {
		r.touch(hidden[r.name].Subtract(t.hidden[r.name]), c.number)
		r.touch(t.hidden[r.name].Subtract(hidden[r.name]), c.number)
	}
	if err := t.closeAll(c, t.enter(c)); err != nil {
		t.fail(err)
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// closeAll secures the content of the chunks with open units.
func (t *Tracker) closeAll(c *Snapshot, refs []chunkRef) error {
	err := t.copyHot(c, refs)
	t.inPause = 0
	for i := 0; err == nil && i < len(refs); i++ {
		err = t.close(c, refs[i])
	}
	return err
}

// Fix implements Volume: see Snapshot.
func (t *Tracker) Fix(_ context.Context, patience time.Duration, hidden Hidden) (Instant, error) {
	c, err := t.Snapshot(patience, hidden)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// enter makes c the cut that fault handlers see, and returns the chunks that may have open units.
// Each fault is handled either completely before or completely after that. The Tracker may have
// read a fault before the guest was paused and handle it only now. Without the lock, it could open
// a unit that the cut does not know of.
func (t *Tracker) enter(c *Snapshot) []chunkRef {
	t.serving.Lock()
	defer t.serving.Unlock()
	t.cuts.Store(c.number)
	t.cut.Store(c)
	t.armed.Store(false)
	return t.takeOpen()
}

// close secures the content of a chunk's open units. It copies them until the cut has copied
// hotBytes, and write-protects the others.
func (t *Tracker) close(c *Snapshot, ref chunkRef) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.meet(c) // before touched is set to a value after the cut
	unsaved := ch.open
	for i := range unsaved {
		unsaved[i] &^= ch.saved[i]
	}
	copies := !t.final && !t.keepsHuge(ref.region)
	for first, n := range unsaved.runs() {
		for ; n > 0 && c.copied < hotBytes && copies; first, n = first+1, n-1 {
			err := c.save(ref, ch, first)
			if errors.Is(err, ErrOverBudget) {
				break
			}
			if err != nil {
				return err
			}
			c.copied += ref.region.unit
		}
		if n > 0 {
			if err := t.protect(ref, first, n); err != nil {
				return err
			}
			ch.open.remove(first, n)
		}
	}
	if ch.listed = !ch.open.empty(); ch.listed {
		ch.mark(c.number+1, &ch.open)
		t.list(ref)
	}
	return nil
}

// save saves the pre-image of a unit. It returns ErrOverBudget if there is no memory for it, or if the unit has not
// arrived yet. Its content is then left to the sweep.
//
// Preconditions: the chunk is locked, has met c, and nothing writes the unit.
func (c *Snapshot) save(ref chunkRef, ch *chunk, unit int) error {
	unitBytes := ref.region.unit
	off := int64(ref.index)*chunkBytes + int64(unit)*unitBytes
	if !ref.region.has(extent.Extent{Off: off, Len: unitBytes}) {
		return ErrOverBudget
	}
	i, b, ok := c.pool.take(unit, ch.images)
	if !ok {
		return ErrOverBudget
	}
	if err := ref.region.readFor(c, b[:unitBytes], off); err != nil {
		c.pool.put(i)
		return err
	}
	ch.images = i
	ch.saved.set(unit)
	return nil
}

// saveAround saves a unit and, if possible, its neighbours in a step. It returns the
// run of saved units that contains the unit, or the error of saving the unit itself.
//
// Preconditions: those of save, for all units that are not saved yet.
func (c *Snapshot) saveAround(ref chunkRef, ch *chunk, unit int, s step) (first, n int, err error) {
	if !ch.saved.has(unit) {
		if err := c.save(ref, ch, unit); err != nil {
			return 0, 0, err
		}
	}
	saved := func(u int) bool { return ch.saved.has(u) || c.save(ref, ch, u) == nil }
	// The guest may be writing to open units, but these have been saved before.
	first, end := unit, unit+1
	for first > s.first && saved(first-1) {
		first--
	}
	for end < s.first+s.n && saved(end) {
		end++
	}
	return first, end - first, nil
}

// block records that a writer waits for a chunk.
//
// Preconditions: the chunk is locked.
func (c *Snapshot) block(ref chunkRef, since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(c.waits, func(w wait) bool { return w.chunkRef == ref }) {
		return
	}
	c.waits = append(c.waits, wait{ref, since})
	if c.stall == nil {
		c.stall = time.AfterFunc(time.Until(since.Add(c.patience)), c.checkPatience)
	}
}

// unblock removes a chunk from the chunks with blocked writers, and returns since when they have
// waited.
//
// Preconditions: the chunk is locked.
func (c *Snapshot) unblock(ref chunkRef) (since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.waits, func(w wait) bool { return w.chunkRef == ref })
	if i < 0 {
		return time.Now()
	}
	since = c.waits[i].since
	c.waits = slices.Delete(c.waits, i, i+1)
	c.tracker.faultWait.Add(int64(time.Since(since)))
	return since
}

// Urgent reports whether a write of the guest is waiting for the sweep.
func (c *Snapshot) Urgent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.waits) > 0
}

// checkPatience abandons the cut if a write has waited too long.
func (c *Snapshot) checkPatience() {
	c.mu.Lock()
	c.stall = nil
	var left time.Duration
	if len(c.waits) > 0 {
		if left = time.Until(c.waits[0].since.Add(c.patience)); left > 0 {
			c.stall = time.AfterFunc(left, c.checkPatience)
		}
	}
	stalled := len(c.waits) > 0 && left <= 0
	c.mu.Unlock()
	if stalled {
		c.end(fmt.Errorf("%w: %s", ErrStalled, c.patience))
	}
}

// waited records how long a write has waited.
func (c *Snapshot) waited(d time.Duration) {
	for {
		longest := c.longest.Load()
		if int64(d) <= longest || c.longest.CompareAndSwap(longest, int64(d)) {
			return
		}
	}
}

// end ends the cut: it releases blocked writers, and readers get err from now on. It returns when
// all that is done. Only the first call has an effect.
func (c *Snapshot) end(err error) {
	var failed []error
	t := c.tracker
	c.ending.Do(func() {
		c.mu.Lock()
		c.err = err
		c.mu.Unlock()
		c.ended.Store(true)
		c.expire()
		for _, r := range t.regions {
			for i := range r.chunks {
				if err := t.letGo(c, chunkRef{r, i}); err != nil {
					failed = append(failed, err)
				}
			}
		}
		// The pool is not used any more, because everybody who locks a chunk checks ended.
		c.pool.close()
		t.budget.spiller.remove(c)
	})
	if err := errors.Join(failed...); err != nil {
		t.fail(err)
	}
}

// letGo releases the blocked writers of a chunk after the cut has ended.
func (t *Tracker) letGo(c *Snapshot, ref chunkRef) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.seen != c.number {
		return nil
	}
	ch.images, ch.whole = noSlot, nil
	return t.openBlocked(c, ref, ch)
}

// openBlocked releases the blocked writers of a locked chunk that c does not need any more.
func (t *Tracker) openBlocked(c *Snapshot, ref chunkRef, ch *chunk) error {
	if ch.blocked.empty() {
		return nil
	}
	blocked := ch.blocked
	if t.keepsHuge(ref.region) {
		blocked.add(0, ref.region.unitCount(ref.index))
	}
	ch.blocked = bitmap{}
	c.waited(time.Since(c.unblock(ref)))
	for first, n := range blocked.runs() {
		if err := t.openUnits(ref, ch, first, n); err != nil {
			return err
		}
	}
	return nil
}

// Whole implements Instant. It returns nil if everything that was read belongs to the cut.
// It reads the page tables of all memory that was not swept.
func (c *Snapshot) Whole(ctx context.Context) error {
	err := c.verifyRest(ctx)
	if spoilt := c.spoilt(); spoilt != nil {
		return spoilt
	}
	return err
}

// spoilt returns why the cut cannot be used, as far as that is known, or nil.
func (c *Snapshot) spoilt() error {
	if c.ended.Load() {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.err
	}
	if err := c.tracker.Check(); err != nil { // first, because it explains a loss
		return err
	}
	if loss := c.loss.Load(); loss != nil {
		return *loss
	}
	return nil
}

// Close ends the cut and frees its memory. Reading a Source then fails.
func (c *Snapshot) Close() error {
	c.end(errors.New("the cut is closed"))
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stall != nil {
		c.stall.Stop()
		c.stall = nil
	}
	return nil
}

// Keep implements Instant. From now on, the Tracker only counts what was written after this cut.
//
// Concurrency: as for Tracker.Arm.
func (c *Snapshot) Keep() { c.tracker.base, c.tracker.hidden = c.number, c.hidden }

// Stats says what a cut has cost.
type Stats struct {
	WriteFaults uint64        // number of writes to units that were neither swept nor saved
	LongestWait time.Duration // longest time that a write of the guest has waited
	CopiedBytes int64         // memory copied during the pause
	TakenBytes  int64         // memory that had to be read, in whole chunks
	PeakBytes   int64         // largest size of all pre-images in memory together

	SpilledBytes int64 // pre-images that went to the node's disk
}

// Stats returns what the cut has cost so far.
func (c *Snapshot) Stats() Stats {
	return Stats{
		WriteFaults: c.faults.Load(), LongestWait: time.Duration(c.longest.Load()),
		CopiedBytes: c.copied + c.copiedHot, TakenBytes: c.taken.Load(), PeakBytes: c.pool.peakBytes(),
		SpilledBytes: c.spilled.Load(),
	}
}

// extents returns the extents of the chunks of r for which f returns true.
func (c *Snapshot) extents(r *region, f func(*chunk) bool) (set extent.Set) {
	for i := range r.chunks {
		ch := &r.chunks[i]
		ch.mu.Lock()
		ch.meet(c)
		in := f(ch)
		ch.mu.Unlock()
		if in {
			set.Add(r.chunkExtent(i))
		}
	}
	return set
}
