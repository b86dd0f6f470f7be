package program

import (
	"time"

	"fermata/cmd/internal/container/plan"
)

// The times of Docker's restartmanager.
const (
	firstDelay, longestDelay = 100 * time.Millisecond, time.Minute
	// steady is how long a run must last for the delays to begin anew.
	steady = 10 * time.Second
)

// backoff applies a policy for restarts.
type backoff struct {
	plan.Restart
	count int
	delay time.Duration
}

func (b *backoff) restarts(failed bool) bool {
	return (failed && b.AfterFailure || !failed && b.AfterSuccess) && (b.Limit == 0 || b.count < b.Limit)
}

// next counts a restart, and returns the time before it.
func (b *backoff) next(lasted time.Duration) time.Duration {
	if b.count++; lasted >= steady {
		b.delay = 0
	}
	b.delay = min(max(2*b.delay, firstDelay), longestDelay)
	return b.delay
}
