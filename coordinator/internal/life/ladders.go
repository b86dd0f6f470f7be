package life

import "sync"

// Ladders lets the drains of several nodes learn from each other's failures with a cluster that spans them. Otherwise
// each would spend half of the remaining time on a repository that the one before has found too slow. Each drain still
// counts its own failures, and has its own pauses.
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

	failed *Rung // the last that has, or nil; guarded by Turn
	drains int   // guarded by Ladders.mu
}

// Join returns a ladder for a drain with a deadline. What is shared is forgotten when the last drain has called leave.
func (all *Ladders) Join(cluster string) (l *Ladder, leave func()) {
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
		shared = &Shared{}
		all.of[cluster] = shared
	}
	shared.drains++
	return &Ladder{Hurried: true, Shared: shared}, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if shared.drains--; shared.drains == 0 {
			delete(all.of, cluster)
		}
	}
}
