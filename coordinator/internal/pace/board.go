package pace

import (
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/protocol/api"
)

// Board knows the checkpoints in progress, at most one for each cluster. The zero value is ready for use.
//
// Concurrency: safe for use by several goroutines.
type Board struct {
	mu      sync.Mutex
	flights map[string]flight // by cluster; guarded by mu
}

type flight struct {
	*Meter
	usual time.Duration
}

// Add lists a checkpoint until remove is called. usual is how long earlier ones took, and note takes its events.
func (b *Board) Add(cluster string, usual time.Duration) (note func(*api.Event), remove func()) {
	m := New(time.Now())
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.flights == nil {
		b.flights = map[string]flight{}
	}
	b.flights[cluster] = flight{m, usual}
	return func(e *api.Event) { m.Note(e, time.Now()) }, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.flights, cluster)
	}
}

// Of returns the checkpoint in progress of a cluster, and its meter. They are zero and nil if there is none.
func (b *Board) Of(cluster string) (life.Flight, *Meter) {
	b.mu.Lock()
	f, found := b.flights[cluster]
	b.mu.Unlock()
	if !found {
		return life.Flight{}, nil
	}
	return f.Flight(f.usual, time.Now()), f.Meter
}
