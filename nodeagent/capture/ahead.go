package capture

const (
	// aheadChunks is how far pre-images are saved ahead of a writer. It covers the few milliseconds for which a
	// thread may have to wait for a processor.
	aheadChunks = 4

	// aheadQueue bounds the chunks that wait to be copied ahead. A writer would reach later ones first.
	aheadQueue = 16 * aheadChunks
)

// aheadJob is a chunk that the guest is expected to write to soon.
type aheadJob struct {
	cut *Snapshot
	chunkRef
}

// copyAhead has the chunks after ref, in the direction 1 or -1, saved in the background. It does nothing for
// the direction 0, and never blocks. The chunks stay protected, so that a wrong guess does not count as a write.
func (c *Snapshot) copyAhead(ref chunkRef, direction int) {
	for distance := 1; distance <= aheadChunks && direction != 0; distance++ {
		next := chunkRef{ref.region, ref.index + distance*direction}
		if next.index < 0 || next.index >= len(ref.region.chunks) {
			return
		}
		if next.chunk().queued.Swap(c.number) == c.number {
			continue
		}
		select {
		case c.tracker.ahead <- aheadJob{c, next}:
		default:
			return
		}
	}
}

// saveAhead saves the chunks that copyAhead names, until no more faults are handled.
func (t *Tracker) saveAhead() {
	for job := range t.ahead {
		c, ch := job.cut, job.chunk()
		ch.mu.Lock()
		if !c.ended.Load() && ch.seen <= c.number && ch.meet(c) {
			_ = c.saveWhole(job.chunkRef, ch, ch.hot == c.arm) // the fault or the sweep meets the same error
		}
		ch.mu.Unlock()
	}
}
