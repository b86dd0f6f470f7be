package job

import (
	"time"

	"fermata/coordinator/store"
)

// expiry returns when the checkpoints of an attempt that has ended are deleted. Time that the clock has skipped
// during this term does not count, so that a wrong date deletes nothing.
func (j *Jobs) expiry(last store.Job) time.Time {
	var skipped time.Duration
	if !j.Begun.IsZero() {
		skipped = j.Clock.Now().Round(0).Sub(j.Begun) - j.Clock.Since(j.Begun) // wall clock less monotonic clock
	}
	return last.Ended.Add(j.Expiry).Add(max(skipped, 0).Truncate(time.Second))
}
