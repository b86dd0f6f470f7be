package pace

import (
	"context"
	"errors"
	"sync"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// patience is how long guests stay paused for work that does not advance.
	patience = 5 * time.Minute
	// lookEvery is the pause between two looks at the limits.
	lookEvery = 50 * time.Millisecond
)

// Limit runs work during which guests are paused. It ends the work if that stands still, or if givesUp returns an
// error. The class of its own error is then deadline. When it returns, givesUp is called no more.
func (m *Meter) Limit(outer context.Context, givesUp func() error, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(outer)
	begun := time.Now()
	var watcher sync.WaitGroup
	watcher.Go(func() {
		cancel(wait.Until(ctx, lookEvery, func() (bool, error) {
			if min(m.Stalled(time.Now()), time.Since(begun)) > patience {
				return true, errors.New("it has made no progress for " + patience.String())
			}
			return false, givesUp()
		}))
	})
	defer watcher.Wait()
	defer cancel(nil)
	err := work(ctx)
	if err == nil || ctx.Err() == nil || outer.Err() != nil || fault.ClassOf(err) == fault.Unknown {
		return err
	}
	if !errors.Is(err, context.Cause(ctx)) {
		err = errors.Join(context.Cause(ctx), err)
	}
	return fault.Wrap(fault.Deadline, err, "")
}
