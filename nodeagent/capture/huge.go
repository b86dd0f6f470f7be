package capture

import (
	"context"
	"slices"
	"time"

	"fermata/vmm/uffd"
)

// KVM maps a guest's memory in pages no larger than the host's, and every change of the protection drops those
// mappings. On small pages, the guest then has 512 nested faults for each chunk that it uses, and on a huge page one.
// A transparent huge page of anonymous memory stays whole as long as it is protected and opened only as a whole. One of
// shared memory is split by the first protection, and on hugetlbfs a unit is a huge page anyway.

// mendTime bounds how long an Arm joins huge pages. Each costs a copy under a lock of the whole process, so more
// threads would not help.
const mendTime = 10 * time.Second

// readFrom prepares a region of anonymous memory in which no page is missing.
func (r *region) readFrom(pid int) error {
	huge, err := uffd.HugeBytes(pid, uffd.Range{Addr: r.addr, Len: uint64(r.size)})
	r.pid, r.huge = pid, r.huge || huge > 0 && r.addr%chunkBytes == 0
	return err
}

// keepsHuge reports whether the chunks of a region are opened only as a whole. Frequent cuts cannot afford that.
func (t *Tracker) keepsHuge(r *region) bool { return r.huge && !t.fine.Load() }

// notePartial notes that the protection of n units of a locked chunk is about to change.
func (ref chunkRef) notePartial(n int) {
	if ref.region.huge && n < maxUnits {
		ref.chunk().split = true
	}
}

func (t *Tracker) protectHuge(ch *chunk, units uffd.Range) error {
	split, err := t.fd.ProtectHuge(units)
	ch.split = ch.split || split
	return err
}

// mendHugePages joins the huge pages that the Tracker has split, and that the guest has opened since. The kernel does
// that by itself only while none of their parts is protected, which is seldom long enough. The next Arm continues where
// the time has run out, because the guest may never write to these chunks again.
//
// Preconditions: no cut is in use.
func (t *Tracker) mendHugePages(ctx context.Context) error {
	if t.final || !slices.ContainsFunc(t.regions, t.keepsHuge) {
		return nil
	}
	t.queueLoose()
	for _, ref := range t.openChunks() {
		ch := ref.chunk()
		ch.mu.Lock()
		if ch.split && ch.open.count() == maxUnits {
			ch.split, t.toMend = false, append(t.toMend, ref)
		}
		ch.mu.Unlock()
	}
	t.toDo.Add(int64(len(t.toMend)) * chunkBytes)
	for deadline := time.Now().Add(t.mendTime); len(t.toMend) > 0 && ctx.Err() == nil && time.Now().Before(deadline); {
		last := len(t.toMend) - 1 // those that are open come first
		if err := t.mend(t.toMend[last]); err != nil {
			t.fail(err)
			return err
		}
		t.toMend = t.toMend[:last]
		t.done.Add(chunkBytes)
	}
	return nil
}

// mend opens a chunk, which then counts as written, and joins its pages.
func (t *Tracker) mend(ref chunkRef) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if r := ref.region; r.relay != nil {
		if ch.split = true; !r.has(r.chunkExtent(ref.index)) {
			return nil
		}
		_, err := t.joinOpen(ref, ch)
		return err
	}
	if ch.open.count() < maxUnits {
		if err := t.openUnits(ref, ch, 0, maxUnits); err != nil {
			return err
		}
	}
	// It fails if the guest has not used all of the chunk yet, or the host has no huge page.
	ch.split = t.fd.Collapse(ref.region.units(ref.index, 0, maxUnits)) != nil
	return nil
}
