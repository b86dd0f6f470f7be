package capture

import (
	"bytes"
	"fmt"

	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

// Lazy memory arrives in small pages, and the kernel joins none that is protected. If each chunk counted as written
// for that, the first checkpoint and the first rollback would read all memory. So the Tracker lifts the protection only
// for a moment, and compares the chunk before and after.

// zeroChunk is never written, so it takes no memory.
var zeroChunk [chunkBytes]byte

// Arrived reports whether a part of a block has arrived. Any goroutine may call it.
func (t *Tracker) Arrived(block string, part extent.Extent) bool {
	r, err := t.region(block)
	return err == nil && r.has(part)
}

// Join puts the chunk at an offset of a Joinable block on a huge page. The guest may run. scratch must have room for
// two chunks. If Err is nil after an error, only the pages have stayed small.
//
// The chunk counts as written unless mayCompare agrees. That must refuse memory that is hidden, and memory that the
// kernel may pin for a later write, as for direct I/O: such a write could follow the comparison.
//
// Preconditions: no cut is armed or in use.
// Concurrency: as for Arm.
func (t *Tracker) Join(block string, off int64, scratch []byte, mayCompare func() bool) error {
	r, err := t.region(block)
	if err != nil {
		return err
	}
	ref := chunkRef{r, int(off / chunkBytes)}
	if !r.huge || r.unitCount(ref.index) < maxUnits || !r.has(r.chunkExtent(ref.index)) {
		return fmt.Errorf("memory %s has no whole huge page at %d", block, off)
	}
	ch := ref.chunk()
	ch.mu.Lock()
	refusal, err := t.join(ref, ch, scratch, mayCompare)
	ch.mu.Unlock()
	if err != nil {
		t.fail(err) // it is not known any more which units are protected
		return err
	}
	return refusal
}

// join is Join for a locked chunk. refusal says why its pages have stayed small.
func (t *Tracker) join(ref chunkRef, ch *chunk, scratch []byte, mayCompare func() bool) (refusal, err error) {
	r, off := ref.region, int64(ref.index)*chunkBytes
	all := r.units(ref.index, 0, maxUnits)
	if refusal = t.complete(ref, ch); refusal != nil || t.fd.Collapse(all) == nil { // it may be huge already
		return refusal, nil
	}
	before, after := scratch[:chunkBytes], scratch[chunkBytes:2*chunkBytes]
	if !ch.open.empty() || !mayCompare() || r.read(before, off) != nil {
		return t.joinOpen(ref, ch)
	}
	// This must follow the reading, and the new protection would conceal a loss.
	if exposed, err := t.exposed(ref, ch, 0, maxUnits); err != nil || !exposed.empty() {
		return t.joinOpen(ref, ch)
	}
	ch.opens++ // a Lookout may be reading it
	if err := t.unprotect(ref, 0, maxUnits); err != nil {
		return nil, err
	}
	refusal = uffd.Join(t.pid, all)
	ch.split = refusal != nil
	if err := t.protect(ref, 0, maxUnits); err != nil {
		return nil, err
	}
	if mayCompare() && r.read(after, off) == nil && bytes.Equal(before, after) {
		return refusal, nil
	}
	return refusal, t.openUnits(ref, ch, 0, maxUnits)
}

// joinOpen opens a locked chunk that has arrived, and joins its pages.
func (t *Tracker) joinOpen(ref chunkRef, ch *chunk) (refusal, err error) {
	refusal = t.complete(ref, ch)
	// Also if the chunk is open, because pages that have arrived since are protected.
	if err := t.openUnits(ref, ch, 0, maxUnits); err != nil {
		return nil, err
	}
	if refusal == nil {
		refusal = uffd.Join(t.pid, ref.region.units(ref.index, 0, maxUnits))
	}
	ch.split = refusal != nil
	return refusal, nil
}

// isLoose reports whether a chunk has arrived through a relay, and nobody has tried to join its pages. A hole is loose
// until the guest uses it, because the kernel puts no huge page where missing pages fault.
func (ref chunkRef) isLoose() bool {
	r := ref.region
	return r.huge && r.relay != nil && !ref.chunk().complete.Load() && r.has(r.chunkExtent(ref.index))
}

// openForWriter is openUnits for a fault. It gives a loose chunk its huge page. If that could prolong a pause, it
// leaves it to the next Arm.
func (t *Tracker) openForWriter(ref chunkRef, ch *chunk, first, n int) error {
	if n == maxUnits && !t.armed.Load() && ref.isLoose() {
		_, err := t.joinOpen(ref, ch)
		return err
	}
	return t.openUnits(ref, ch, first, n)
}

// noteLoose lists a locked chunk that is being opened before anybody has tried to join it. The list of open chunks
// would not do, because a cut protects the chunk again, and the guest may never write to it a second time.
func (t *Tracker) noteLoose(ref chunkRef, ch *chunk) {
	if r := ref.region; !r.huge || r.relay == nil || ch.loose || ch.complete.Load() {
		return
	}
	ch.loose = true
	t.mu.Lock()
	defer t.mu.Unlock()
	t.loose = append(t.loose, ref)
}

// queueLoose moves the listed chunks that are still loose to toMend. The caller of Join finds those that arrive later.
func (t *Tracker) queueLoose() {
	t.mu.Lock()
	refs := t.loose
	t.loose = nil
	t.mu.Unlock()
	for _, ref := range refs {
		ch := ref.chunk()
		ch.mu.Lock()
		if ch.loose = false; ref.region.unitCount(ref.index) == maxUnits && ref.isLoose() {
			ch.split, t.toMend = false, append(t.toMend, ref)
		}
		ch.mu.Unlock()
	}
}

// complete creates the pages that a relay has left out of a chunk because they are zeros. They are protected.
//
// Preconditions: the chunk is locked, and has arrived.
func (t *Tracker) complete(ref chunkRef, ch *chunk) error {
	r := ref.region
	if r.relay == nil {
		return nil
	}
	var table descriptor.PageTable
	all := r.units(ref.index, 0, maxUnits)
	err := descriptor.With(r.holes.pagemap, func(fd int) error { return table.Read(fd, all.Addr, all.End()) })
	if err != nil {
		return err
	}
	var vacant bitmap
	for i := range table.Len() {
		if table.At(i).Vacant(false) {
			vacant.set(i)
		}
	}
	for first, n := range vacant.runs() {
		if err := t.fd.Fill(r.units(ref.index, first, n).Addr, zeroChunk[:n*pageBytes], pageBytes); err != nil {
			return err
		}
	}
	ch.complete.Store(true)
	return nil
}
