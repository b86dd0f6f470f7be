package schedule

import (
	"cmp"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

const (
	// autoLooks is how often nodes look for quiet memory between two checkpoints. What was written since the last
	// look but one is left to the checkpoint: about a tenth, if guests write evenly.
	autoLooks = 20

	// unscheduledLook is the time between two looks if only commands take checkpoints.
	unscheduledLook = time.Minute
)

// TrickleLooks returns the time between two looks for memory to store ahead, and how many remain until the next stable
// checkpoint is due.
//
// Preconditions: s.Trickle is not spec.Never.
func TrickleLooks(s spec.Schedule, c store.Cluster, now time.Time) (every time.Duration, left uint32) {
	interval := IntervalOf(s, c, now)
	if every = time.Duration(s.Trickle); s.Trickle == spec.Auto {
		every = cmp.Or(interval/autoLooks, unscheduledLook)
	}
	return every, uint32(min(max(c.Checkpoints.Last.Add(interval).Sub(now), 0), interval) / every)
}
