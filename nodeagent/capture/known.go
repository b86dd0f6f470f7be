package capture

import "context"

// To protect a hot working set costs the guest a fault for each of its pages, even if the set is opened again at once.
// So chunks that the last cut had to copy whole, and that the guest has written to since, stay open for the next cut to
// copy. That is safe, because an open chunk always counts as written. It hides when they cool, so a sample of them is
// protected all the same.

const (
	// sampleEvery is the number of chunks of which one is protected.
	sampleEvery = 16
	// The set has cooled if less than one in leastCostly of the sample had to be copied.
	leastCostly = 4
)

// knownSet is what a Tracker carries from one round to the next. It is owned as Tracker.inPause is.
type knownSet struct {
	allowance Allowance  // of the last Study
	open      []chunkRef // what the last Arm has left open
	sample    []chunkRef // what it has protected instead
}

// leaveKnownOpen keeps Arm from protecting the known set, if the last Study's allowance would cover it.
func (t *Tracker) leaveKnownOpen() {
	k := &t.known
	cooled := len(t.costlyAmong(k.sample))*leastCostly < len(k.sample)
	if k.open, k.sample = nil, nil; cooled || t.final || t.fine.Load() || t.protected < t.leastHot {
		return
	}
	set := t.costlyAmong(t.openChunks())
	size := int64(len(set)) * chunkBytes
	if size == 0 || size < t.leastHot || size > t.room(k.allowance) || !k.allowance.covers(size) {
		return
	}
	for i, ref := range set {
		if i%sampleEvery == 0 {
			k.sample = append(k.sample, ref)
		} else {
			k.open = append(k.open, ref)
		}
	}
	markHot(k.open, t.arms.Load())
	t.inPause = k.allowance.Pause
}

// costlyAmong returns the chunks that the last cut had to copy whole, and that are open.
func (t *Tracker) costlyAmong(chunks []chunkRef) (costly []chunkRef) {
	for _, ref := range chunks {
		ch := ref.chunk()
		ch.mu.Lock()
		if ch.costly != 0 && ch.costly == t.cuts.Load() && ch.wide.Load() {
			costly = append(costly, ref)
		}
		ch.mu.Unlock()
	}
	return costly
}

// confirmKnown prepares the copy of what Arm has left open. If this round does not allow that, it protects the set.
func (t *Tracker) confirmKnown(ctx context.Context, a Allowance) (confirmed bool, _ error) {
	k := &t.known
	if k.allowance = a; len(k.open) == 0 {
		return false, nil
	}
	size := int64(len(k.open)+len(k.sample)) * chunkBytes
	if a.covers(size) && size <= t.room(a) && t.warm(ctx, size, a) {
		t.inPause = a.Pause
		return true, nil
	}
	markHot(k.open, 0)
	t.inPause, k.open, k.sample = 0, nil, nil
	return false, t.protectOpen(ctx)
}
