package tiers

import "context"

// chore is work that only one goroutine at a time does for a cluster.
type chore int

const (
	draining chore = iota
	marking
	announcing
)

type post struct {
	cluster string
	chore   chore
}

// turn waits until nobody else does a chore for a cluster.
func (t *Tiers) turn(ctx context.Context, cluster string, c chore) (end func(), err error) {
	at := post{cluster, c}
	for {
		t.mu.Lock()
		other := t.turns[at]
		if other == nil {
			break
		}
		t.mu.Unlock()
		select {
		case <-other:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	defer t.mu.Unlock()
	if t.turns == nil {
		t.turns = map[post]chan struct{}{}
	}
	mine := make(chan struct{})
	t.turns[at] = mine
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.turns, at)
		close(mine)
	}, nil
}
