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
		refusal := c.call("guest-set-time", map[string]int64{"time": now + int64(time.Since(asked)+step)}, nil)
		// qemu-ga sets the clock first, and reports an error if hwclock then fails or is missing.
		var after int64
		if refusal == nil || c.call("guest-get-time", struct{}{}, &after) != nil || step.Abs() < 4*time.Since(asked) {
			return refusal
		}
		moved := time.Duration(after - now)
		if touched = moved.Abs() >= step.Abs()/2; (moved - step).Abs() < step.Abs()/2 {
			return nil
		}
		return refusal
	})
	if err != nil && !touched {
		return Untouched{err}
	}
	return err
}

// Untouched is an error after which the clock is as it was.
type Untouched struct{ error }

// Unwrap returns the cause.
func (u Untouched) Unwrap() error { return u.error }
