// Package copying knows the transient rounds in progress, and the nodes that get their second copies. A cluster's
// record names those nodes only after the commit, which is too late for one that is about to leave.
package copying

import (
	"context"
	"slices"
	"sync"
)

// Rounds has at most one round for each cluster. The zero value is ready for use.
//
// Concurrency: safe for use by several goroutines.
type Rounds struct {
	mu sync.Mutex
	of map[string]*Round // by cluster; guarded by mu
}

// Round is one in progress.
type Round struct {
	all      *Rounds
	cluster  string
	giveWay  func() // may be nil
	ended    chan struct{}
	partners []string // empty until they are chosen; guarded by all.mu
}

// Begin lists a round before it chooses its partners. giveWay aborts it, and is nil unless another follows anyway.
func (all *Rounds) Begin(cluster string, giveWay func()) *Round {
	r := &Round{all: all, cluster: cluster, giveWay: giveWay, ended: make(chan struct{})}
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.of == nil {
		all.of = map[string]*Round{}
	}
	all.of[cluster] = r
	return r
}

// Chose notes the partners.
func (r *Round) Chose(partners []string) {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.partners = partners
}

// End is called when the round has failed, or the cluster's record has its checkpoint.
func (r *Round) End() {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	delete(r.all.of, r.cluster)
	close(r.ended)
}

// To returns the rounds that have chosen a node, or may still do so, by cluster.
func (all *Rounds) To(node string) map[string]*Round {
	all.mu.Lock()
	defer all.mu.Unlock()
	to := map[string]*Round{}
	for cluster, r := range all.of {
		if len(r.partners) == 0 || slices.Contains(r.partners, node) {
			to[cluster] = r
		}
	}
	return to
}

// Settle waits for the end of the round, and aborts one that gives way.
func (r *Round) Settle(ctx context.Context) error {
	if r.giveWay != nil {
		r.giveWay()
	}
	select {
	case <-r.ended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
