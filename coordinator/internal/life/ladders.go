package life

import (
	"sync"
	"time"
)

// Ladders lets the drains of several nodes work together on a cluster that spans them. They learn from each other's
// failures, or each would spend half of the remaining time on a repository that the one before has found too slow.
// They know each other's deadlines, because the cluster ends with the first node that goes. Each drain still counts
// its own failures, and has its own pauses.
//
// The zero value is ready for use. With a nil one, nothing is shared.
//
// Concurrency: safe for use by several goroutines.
type Ladders struct {
	mu sync.Mutex
	of map[string]*Shared // by cluster; guarded by mu
}

// Shared is what the ladders of one cluster have in common.
type Shared struct {
	// Turn is held by a drain from Next until Failed, so that no other begins before a failure is noted.
	Turn sync.Mutex
	// HandOn is held by the drain of a partner during its transient checkpoint, which may serve other partners, too.
	HandOn sync.Mutex

	all    *Ladders
	failed *Rung                 // the last that has, or nil; guarded by Turn
	drains map[*Ladder]time.Time // with their deadlines; guarded by all.mu
}

// Join returns a ladder for a drain. The deadline is zero if the cluster can do without the node. What is shared is
// forgotten when the last drain has called leave.
func (all *Ladders) Join(cluster string, deadline time.Time) (l *Ladder, leave func()) {
	if all == nil {
		all = &Ladders{}
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.of == nil {
		all.of = map[string]*Shared{}
	}
	shared := all.of[cluster]
	if shared == nil {
		shared = &Shared{all: all, drains: map[*Ladder]time.Time{}}
		all.of[cluster] = shared
	}
	l = &Ladder{Hurried: true, Shared: shared}
	shared.drains[l] = deadline
	return l, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if delete(shared.drains, l); len(shared.drains) == 0 {
			delete(all.of, cluster)
		}
	}
}

// Deadline returns the deadline for which a drain has to plan: its own, or an earlier one that has not passed yet.
func (l *Ladder) Deadline(now time.Time) time.Time {
	l.Shared.all.mu.Lock()
	defer l.Shared.all.mu.Unlock()
	first := l.Shared.drains[l]
	for _, other := range l.Shared.drains {
		if other.After(now) && other.Before(first) {
			first = other
		}
	}
	return first
}
