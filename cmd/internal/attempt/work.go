package attempt

import (
	"context"
	"errors"
	"slices"
	"sync"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Unsaved is an error of Config.Work after which the guests have something that must not be lost. The attempt takes
// a last checkpoint before it fails.
type Unsaved struct{ Err error }

// Error implements error.
func (u Unsaved) Error() string { return u.Err.Error() }

// Unwrap returns the cause.
func (u Unsaved) Unwrap() error { return u.Err }

// worker runs Config.Work.
type worker struct {
	ended chan ending // gets how it has ended by itself
	stop  func()      // ends it, and waits for that; may be repeated
}

func (a *attempt) startWork(ctx context.Context) worker {
	if a.Work == nil {
		return worker{stop: func() {}}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	w := worker{ended: make(chan ending, 1), stop: func() { cancel(); running.Wait() }}
	running.Go(func() {
		if status, err := a.Work(ctx, a.cluster); err == nil || ctx.Err() == nil {
			w.ended <- ending{status: status, err: err}
		}
	})
	return w
}

// workEnded returns the result of an attempt whose work has ended.
func (a *attempt) workEnded(ctx context.Context, e ending) (Result, error) {
	if errors.As(e.err, new(Unsaved)) {
		a.save(ctx, unsaved)
	}
	return Result{Outcome: Finished, Status: e.status}, e.err
}

// workLost returns an error if the guest that does the work has powered off.
func (c Config) workLost(cluster *api.Cluster) error {
	if c.Work == nil || !slices.ContainsFunc(cluster.GetGuests(), func(g *api.GuestStatus) bool {
		return g.GetName() == c.WorksIn && g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF
	}) {
		return nil
	}
	return fault.New(fault.Aborted, "guest %s has powered off before the job's command has ended", c.WorksIn)
}
