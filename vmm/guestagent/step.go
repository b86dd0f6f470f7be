package guestagent

import (
	"context"
	"time"
)

// StepClock adds step to the guest's real-time clock. Its monotonic clock does not jump.
//
// On error: the clock may have been stepped, unless the error is an Untouched.
func (a Agent) StepClock(ctx context.Context, step time.Duration) error {
	touched := false
	err := a.talk(ctx, func(c *client) error {
		var now int64 // nanoseconds since 1970
		asked := time.Now()
		if err := c.call("guest-get-time", struct{}{}, &now); err != nil {
			return err
		}
		touched = true
		// The next request reaches the guest about one round trip after it has read its clock.
		return c.call("guest-set-time", map[string]int64{"time": now + int64(time.Since(asked)+step)}, nil)
	})
	if err != nil && !touched {
		return Untouched{err}
	}
	return err
}

// Untouched is an error that has come before the guest was asked to set its clock.
type Untouched struct{ error }

// Unwrap returns the cause.
func (u Untouched) Unwrap() error { return u.error }
