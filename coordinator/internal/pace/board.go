package pace

import (
	"sync"
	"time"

	"fermata/coordinator/internal/life"
)

// Board knows the checkpoints that go on in the background, at most one for each cluster. The zero value is ready
// for use.
//
// Concurrency: safe for use by several goroutines.
type Board struct {
	mu      sync.Mutex
	flights map[string]Entry // by cluster; guarded by mu
}

// Entry is a checkpoint on a Board.
type Entry struct {
	*Meter
	Usual     time.Duration // that earlier ones took
	Transient bool
	Paced     bool
}

// Add lists a checkpoint until remove is called.
func (b *Board) Add(cluster string, e Entry) (remove func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.flights == nil {
		b.flights = map[string]Entry{}
	}
	b.flights[cluster] = e
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.flights, cluster)
	}
}

// Of returns the checkpoint in progress of a cluster, and its meter. They are zero and nil if there is none.
func (b *Board) Of(cluster string) (life.Flight, *Meter) {
	b.mu.Lock()
	e, found := b.flights[cluster]
	b.mu.Unlock()
	if !found {
		return life.Flight{}, nil
	}
	f := e.Flight(e.Usual, time.Now())
	f.Transient, f.Paced = e.Transient, e.Paced
	return f, e.Meter
}
