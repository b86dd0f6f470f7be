package operation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Relocate takes a final checkpoint of a cluster, and places its guests anew. The old ones stay paused until the nodes
// have verified the restart, and otherwise go on. It returns the checkpoint of the restart.
func (r *Runner) Relocate(ctx context.Context, cluster string, p Progress) (*api.Checkpoint, error) {
	if err := r.admit(ctx, cluster); err != nil {
		return nil, err
	}
	claimed, end, err := r.beginSeries(ctx, cluster, "move")
	if err != nil {
		return nil, err
	}
	defer end()
	f := r.finalising(&api.CheckpointRequest{Cluster: cluster, ThenStop: true}, time.Time{}, p)
	defer f.resume()
	result, err := r.do(claimed, store.Checkpoint, cluster, "", f)
	failed := func(err error) (*api.Checkpoint, error) {
		if fault.ClassOf(err) != fault.Deadline || ctx.Err() != nil {
			return nil, err
		}
		f.resume() // guests that run can wait longer
		end()
		return r.relocateRunning(ctx, cluster, err, p)
	}
	if err != nil {
		return failed(err)
	}
	taken := result.GetCheckpoint()
	if f.paused() != nil { // guests that run would miss the others
		f.resume()
	}
	o, moving, err := r.moving(cluster, taken.GetEpoch(), f.progress)
	if err != nil {
		return nil, err
	}
	err = f.limit.run(claimed, func(ctx context.Context) (err error) {
		result, err = r.do(ctx, store.Restart, cluster, "", moving)
		return err
	})
	if err != nil && o.up.Phase() == incarnate.Planning {
		return failed(err)
	} else if err != nil {
		return nil, err
	}
	f.ended(taken)
	end()
	if _, err = o.arrive(ctx, result); err != nil {
		return nil, err
	}
	for _, left := range o.up.NotEnded {
		if slices.ContainsFunc(f.members, func(n deploy.Node) bool { return strings.HasPrefix(left, "node "+n.Name+":") }) {
			return nil, fmt.Errorf("it was restarted from %s, but old guests may remain on %s", taken.GetId(), left)
		}
	}
	return taken, nil
}

// relocateRunning is Relocate with an ordinary checkpoint, after the final one has failed with cause.
func (r *Runner) relocateRunning(
	ctx context.Context, cluster string, cause error, p Progress,
) (*api.Checkpoint, error) {
	r.Logger.Warn("moving a cluster without a final checkpoint", "cluster", cluster, "reason", cause)
	taken, err := r.Checkpoint(ctx, &api.CheckpointRequest{Cluster: cluster}, p)
	if err != nil {
		return nil, err
	}
	// An automatic checkpoint may follow at once, and let held frames out. The restart then uses that one.
	moved, err := r.Move(ctx, cluster, taken.GetCheckpoint().GetEpoch(), p)
	return &api.Checkpoint{
		Id: moved.GetRestart().GetCheckpointId(), Stopped: true,
		NotFinal: "a final checkpoint has exceeded a time limit, so the guests have run beside an ordinary one",
	}, err
}

// Move ends the guests of a cluster and places them anew, from its newest checkpoint. It uses none that is
// older than oldest.
func (r *Runner) Move(ctx context.Context, cluster string, oldest uint64, p Progress) (*api.Event, error) {
	o, moving, err := r.moving(cluster, oldest, p)
	if err != nil {
		return nil, err
	}
	result, err := r.do(ctx, store.Restart, cluster, "", moving)
	if err != nil {
		return nil, err
	}
	return o.arrive(ctx, result)
}

func (r *Runner) moving(cluster string, oldest uint64, p Progress) (*restart, operation, error) {
	o, err := r.restarting(&api.RestartRequest{Cluster: cluster, Rollback: true}, p)
	if err != nil {
		return nil, nil, err
	}
	o.search.oldest = oldest
	return o, &conditional{restart: o, holds: func(c store.Cluster) bool { return c.Since < oldest }}, nil
}
