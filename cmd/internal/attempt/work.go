package attempt

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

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

// worker runs Config.Work, and Config.Show beside it.
type worker struct {
	ended chan ending // gets how it has ended by itself
	stop  func()      // ends it, and waits for that; may be repeated

	shows chan struct{} // asks for a call of Show
	shown int64         // the time of the checkpoint for which it has last been asked
}

func (a *attempt) startWork(ctx context.Context) *worker {
	if a.Work == nil {
		return &worker{stop: func() {}}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	w := &worker{ended: make(chan ending, 1), shows: make(chan struct{}, 1), stop: func() { cancel(); running.Wait() }}
	running.Go(func() {
		if status, err := a.Work(ctx, a.cluster); err == nil || ctx.Err() == nil {
			w.ended <- ending{status: status, err: err}
		}
	})
	running.Go(func() {
		for a.Show != nil {
			select {
			case <-w.shows:
				a.Show(ctx)
			case <-ctx.Done():
				return
			}
		}
	})
	return w
}

// note asks for a call of Show if the cluster has a new checkpoint.
func (w *worker) note(c *api.Cluster) {
	if newest := c.GetSchedule().GetLastUnixNs(); newest != w.shown {
		w.shown = newest
		select {
		case w.shows <- struct{}{}:
		default: // one is pending
		}
	}
}

const (
	// showBudget is the most by which Show may delay a last checkpoint.
	showBudget = 5 * time.Second
	// usualKillWait is the time that Slurm gives a job after SIGTERM, unless the site has changed it.
	usualKillWait = 30 * time.Second
)

// showLast calls Show while the guests still run. The last checkpoint matters more, so Show gets only a part of the
// time that this leaves.
func (a *attempt) showLast(ctx context.Context, w *worker, why Warning) {
	spare := usualKillWait - a.cost
	if why == Walltime && !a.end.IsZero() {
		spare = time.Until(a.end) - a.cost
	}
	if a.Show == nil || why == Lost || spare <= 0 {
		return
	}
	select {
	case <-w.shows: // that call would interrupt this one
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, min(showBudget, spare/4))
	defer cancel()
	done := make(chan struct{})
	go func() { // it ends with the work's login, at the latest
		defer close(done)
		a.Show(ctx)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// workEnded returns the result of an attempt whose work has ended.
func (a *attempt) workEnded(ctx context.Context, w *watcher, e ending) (Result, error) {
	if errors.As(e.err, new(Unsaved)) {
		a.save(ctx, w, unsaved)
	}
	return Result{Outcome: Finished, Status: e.status}, e.err
}

// workLost returns an error if the guest that does the work has powered off.
func (c Config) workLost(cluster *api.Cluster) error {
	if c.Work == nil || !slices.ContainsFunc(cluster.GetGuests(), func(g *api.GuestStatus) bool {
		return g.GetName() == c.WorksIn && isOff(g)
	}) {
		return nil
	}
	return fault.New(fault.Aborted, "guest %s has powered off before the job's command has ended", c.WorksIn)
}
