package publish

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// maxCalls leaves room for logins among the 2,048 calls that a coordinator relays to one cluster. Further clients wait.
const maxCalls = 1792

// The coordinator reads etcd for each new call, and a burst of them would make those reads time out. So calls take
// turns to begin. A turn is short, so that a silent guest does not hold up the clients of others.
const (
	maxTurns = 16
	turnTime = 250 * time.Millisecond
)

// calls knows the connections to guests.
type calls struct {
	room    chan struct{} // has an element for each
	turns   chan struct{} // likewise for those that are beginning
	reached atomic.Uint64

	mu          sync.Mutex
	open        map[*call]bool // guarded by mu
	first, last time.Time      // guarded by mu
}

type call struct {
	guest  string
	cancel context.CancelFunc
}

// run calls carry when there is room, with a context that end can cancel. That is no error.
func (c *calls) run(ctx context.Context, guest string, carry func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	this := &call{guest, cancel}
	c.mu.Lock()
	c.open[this] = true
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.open, this)
	}()
	c.noteActivity()
	select {
	case c.room <- struct{}{}:
		defer func() { <-c.room }()
		if err := carry(ctx); ctx.Err() == nil {
			return err
		}
	case <-ctx.Done():
	}
	return nil
}

// takeTurn returns when a call may begin, or ctx has ended.
func (c *calls) takeTurn(ctx context.Context) (done func()) {
	select {
	case c.turns <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	timer := time.AfterFunc(turnTime, func() { <-c.turns })
	return func() {
		if timer.Stop() {
			<-c.turns
		}
	}
}

func (c *calls) end(guests []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for one := range c.open {
		if slices.Contains(guests, one.guest) {
			one.cancel()
		}
	}
}

func (c *calls) noteActivity() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last = time.Now(); c.first.IsZero() {
		c.first = c.last
	}
}

func (c *calls) activity() (first, last time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.first, c.last
}
