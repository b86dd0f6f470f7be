package operation

import (
	"context"
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/internal/pace"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// This file keeps a checkpoint for which time is short from aborting an automatic one that would save more.

// automaticCheckpoint describes that work to others.
const automaticCheckpoint = "automatic checkpoint"

// watched is a checkpoint whose progress others can ask for.
type watched struct{ *checkpoint }

func (w watched) run(ctx context.Context) (*api.Event, error) {
	defer w.watch(w.estimate.Mean)()
	return w.checkpoint.run(ctx)
}

// watch lists an automatic checkpoint as in progress until end is called.
func (c *checkpoint) watch(usual time.Duration) (end func()) {
	meter := pace.New(time.Now())
	c.progress = func(e *api.Event) { meter.Note(e, time.Now()) }
	transient := c.req.GetTransient()
	return c.flights.Add(c.cluster.Name, pace.Entry{Meter: meter, Usual: usual, Transient: transient, Paced: !transient})
}

// InBackground returns the checkpoint of a cluster that would give way to an operator's command, if there is one.
func (r *Runner) InBackground(cluster string) life.Flight {
	f, _ := r.flights.Of(cluster)
	return f
}

// stepTurn is the step of a checkpoint that has not begun, because it lets another one end.
const stepTurn = "wait"

// awaitTurn returns when a request with a deadline may claim its cluster. It refuses one that would not be begun.
func (r *Runner) awaitTurn(ctx context.Context, req *api.CheckpointRequest, p Progress) error {
	tell := sync.OnceFunc(func() { p(&api.Event{Step: stepTurn, Text: "letting an automatic checkpoint end"}) })
	return wait.Until(ctx, 200*time.Millisecond, func() (bool, error) {
		if req.GetFinishByUnixNs() == 0 || r.Term.Claimed(req.GetCluster()) == "" {
			return true, nil
		}
		c := r.checkpointing(req, quiet)
		if err := c.plan(ctx); fault.ClassOf(err) == fault.Deadline {
			return true, err
		} else if err != nil || c.first != nil {
			return true, nil // the plan is made again
		}
		f := r.InBackground(req.GetCluster())
		o := life.Outlook{Left: r.Clock.Until(time.Unix(0, req.GetFinishByUnixNs())), Stable: c.estimate.Bound()}
		fitsNow, refusedThen := o.Expecting(f).Stable <= o.Left, f.Rest+o.Stable > o.Left
		if !o.Spares(f) || fitsNow && refusedThen {
			return true, nil
		}
		tell()
		return false, nil
	})
}

// AwaitAutomatic lets an automatic checkpoint of a cluster go on for as long as a checkpoint takes, and longer if it is
// almost complete. A job that is about to be killed may have time for that rest, but not for a whole new checkpoint.
func (r *Runner) AwaitAutomatic(ctx context.Context, cluster string) {
	_, awaited := r.flights.Of(cluster)
	if awaited == nil || r.Term.Claimed(cluster) != automaticCheckpoint {
		return
	}
	c := r.checkpointing(&api.CheckpointRequest{Cluster: cluster}, quiet)
	if c.plan(ctx) != nil {
		return // the checkpoint that follows reports it
	}
	limit := time.Now().Add(max(c.estimate.Bound(), time.Second))
	_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { // if the caller has gone, nothing follows
		f, now := r.flights.Of(cluster)
		return now != awaited || time.Now().After(limit) && f.Rest > f.Elapsed/4, nil
	})
}
