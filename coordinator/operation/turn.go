package operation

import (
	"context"
	"time"

	"fermata/coordinator/internal/life"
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
	c.progress, end = c.flights.Add(c.cluster.Name, usual)
	return end
}

// InProgress returns for how long an automatic checkpoint of a cluster has been in progress, and how long it is
// expected to go on. Both are zero if there is none.
func (r *Runner) InProgress(cluster string) (elapsed, rest time.Duration) {
	f, _ := r.flights.Of(cluster)
	return f.Elapsed, f.Rest
}

// awaitTurn returns when a request with a deadline may claim its cluster. It refuses one that would not be begun.
func (r *Runner) awaitTurn(ctx context.Context, req *api.CheckpointRequest) error {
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
		f, _ := r.flights.Of(req.GetCluster())
		left := r.Clock.Until(time.Unix(0, req.GetFinishByUnixNs()))
		return !life.Outlook{Left: left, Stable: c.estimate.Bound()}.Spares(f), nil
	})
}

// AwaitAutomatic lets an automatic checkpoint of a cluster end, unless it stands still for as long as a checkpoint
// takes. A job that is about to be killed may have time for the rest of that checkpoint, but not for a whole new one.
func (r *Runner) AwaitAutomatic(ctx context.Context, cluster string) {
	_, awaited := r.flights.Of(cluster)
	if awaited == nil || r.Term.Claimed(cluster) != automaticCheckpoint {
		return
	}
	c := r.checkpointing(&api.CheckpointRequest{Cluster: cluster}, quiet)
	if c.plan(ctx) != nil {
		return // the checkpoint that follows reports it
	}
	_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { // if the caller has gone, nothing follows
		_, now := r.flights.Of(cluster)
		return now != awaited || awaited.Stalled(time.Now()) > max(c.estimate.Bound(), time.Second), nil
	})
}
