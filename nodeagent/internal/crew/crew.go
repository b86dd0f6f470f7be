// Package crew works on several guests or disks at once, and stops at the first error.
//
// An errgroup makes its first error the cause of its context. A call that is cancelled returns that cause, and so
// seems to say "machine is gone" or "no such file" of a guest that is well. A crew keeps the error for Wait.
package crew

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Crew is a group of calls, each in its own goroutine.
type Crew struct {
	calls  errgroup.Group
	cancel context.CancelFunc
	failed sync.Once
	first  error // written in failed
}

// New returns a crew and the context for its calls. That ends with context.Canceled when a call fails or Wait returns,
// and with the cause of ctx when ctx ends.
func New(ctx context.Context) (*Crew, context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	return &Crew{cancel: cancel}, ctx
}

// SetLimit makes Go wait while n calls run. It must precede Go.
func (c *Crew) SetLimit(n int) { c.calls.SetLimit(n) }

// Go starts a call.
func (c *Crew) Go(call func() error) {
	c.calls.Go(func() error {
		if err := call(); err != nil {
			c.failed.Do(func() { c.first = err })
			c.cancel()
		}
		return nil
	})
}

// Wait returns the first error when all calls have returned.
func (c *Crew) Wait() error {
	_ = c.calls.Wait() // Go hands it no error
	c.cancel()
	return c.first
}
