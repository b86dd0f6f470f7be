package capture

const (
	// growth is the factor by which the open memory of a sequential writer grows with each fault.
	growth = 4

	// longestStep is the most that a fault opens short of its whole chunk.
	longestStep = 256 << 10

	// denseFaults is the number of scattered faults at which a chunk is opened whole. Copying a chunk takes about
	// as long as eight faults, and a writer that has come this far rarely stops.
	denseFaults = 4
)

// step is what a fault opens while a cut is near or is being swept.
type step struct {
	first, n  int  // units that contain the written one
	whole     bool // the rest of the chunk is worth opening, too
	certain   bool // the guest is expected to write to all of it, so that copying it wastes no memory
	direction int  // 1 or -1 if the next chunks in this direction are worth copying ahead, else 0
}

// stepAt returns the step for a fault, and counts the fault. A writer that continues where open memory ends gets
// ever larger steps. hot says that the chunk belongs to the hot working set.
//
// Preconditions: the chunk is locked, and the unit is not open.
func (t *Tracker) stepAt(ref chunkRef, ch *chunk, unit int, hot bool) step {
	r, count := ref.region, ref.region.unitCount(ref.index)
	var s step
	s.first, s.n = r.around(ref.index, unit, captureStep)
	ch.faults++
	if hot {
		s.whole, s.certain, s.direction = true, true, 1
		return s
	}
	s.whole = ch.faults >= t.denseAt(ref, ch) || t.keepsHuge(r)
	below, above := ch.open.runBeside(unit, -1), ch.open.runBeside(unit, 1)
	if unit == 0 && r.isWide(ref.index-1) {
		below = maxUnits
	}
	if unit == count-1 && r.isWide(ref.index+1) {
		above = maxUnits
	}
	run := max(below, above)
	if run == 0 {
		return s
	}
	longest := max(int(longestStep/r.unit), 1)
	n := min(max((growth-1)*run, s.n), longest)
	direction := 1
	s.first, s.n = unit, min(n, count-unit)
	if above > below {
		direction = -1
		s.first, s.n = max(unit-n+1, 0), min(n, unit+1)
	}
	if run >= longest {
		s.whole, s.certain, s.direction = true, true, direction
	}
	return s
}

// isWide reports whether the region has a chunk i, and all its units are open.
func (r *region) isWide(i int) bool { return i >= 0 && i < len(r.chunks) && r.chunks[i].wide.Load() }

// runBeside returns how many units in a row are set next to a unit, in the direction 1 or -1.
func (b *bitmap) runBeside(unit, direction int) (n int) {
	for i := unit + direction; i >= 0 && i < maxUnits && b.has(i); i += direction {
		n++
	}
	return n
}
