package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

const (
	// lookEvery is the pause between two looks whether an attempt is still on its nodes.
	lookEvery = 30 * time.Second
	// deleteRetry is the pause before a deletion is tried again that has failed, or had to wait for its turn.
	deleteRetry = 10 * time.Second
)

// Tend takes the next step for the cluster of a job, and returns when to call it again. It ends an attempt that has
// left its nodes, stops its guests, and deletes the cluster when its work is done or no job has wanted it for long.
func (j *Jobs) Tend(ctx context.Context, cluster string) (next time.Time, err error) {
	c, err := j.Store.Cluster(ctx, cluster)
	now := j.Clock.Now()
	broken := life.HasRemains(c) // a lost node may still have guests
	switch {
	case errors.Is(err, store.ErrNotFound):
		j.waits.forget(cluster)
		return now, err
	case err != nil:
		return now, err
	case c.Job.ID == "": // an earlier version has let an operator choose this name
		return now.Add(j.Expiry), nil
	case c.Job.Runs():
		if present, err := j.present(ctx, c); present || err != nil {
			return now.Add(lookEvery), err
		}
		return now, j.release(ctx, c, false)
	case life.MustStop(c), broken && j.nodesAreBack(c):
		return now, j.Operations.StopUnchanged(ctx, c)
	case c.Job.Void:
		if err = j.discard(ctx, c); err == nil || errors.Is(err, store.ErrNotFound) {
			return now, err
		}
		return now.Add(deleteRetry), duty.Lasting(err)
	}
	pause, err := j.expire(ctx, c)
	if broken {
		pause = min(pause, lookEvery)
	}
	return now.Add(pause), err
}

func (j *Jobs) nodesAreBack(c store.Cluster) bool {
	for _, node := range c.Assignments {
		if j.Nodes.Lost(node) != nil {
			return false
		}
	}
	return true
}

// present reports whether the attempt of a cluster may still be on a node. A node that is silent may have it.
func (j *Jobs) present(ctx context.Context, c store.Cluster) (bool, error) {
	attempt := c.Job.API()
	if len(j.Nodes.Hosting(attempt)) > 0 {
		return true, nil
	}
	seen, err := j.Nodes.InventoryOf(ctx, j.Nodes.NodesOf(c)) // the attempt may be newer than the registrations
	return slices.ContainsFunc(seen, func(v *inventory.Node) bool {
		return v.Info.Hosts(attempt) || v.Alive && !v.Answered && len(c.GuestsOn(v.Info.GetName())) > 0
	}), err
}

// discard deletes a cluster and its checkpoints. It gives way to other work, and then returns class busy.
func (j *Jobs) discard(ctx context.Context, c store.Cluster) (err error) {
	if c.Job.Void { // a drain that runs would leave a checkpoint of finished work to the next job with this key
		if err := inTurn(ctx, func() error { return j.Operations.Tiers.Empty(ctx, c.Name) }); err != nil {
			return err
		}
	}
	ctx, giveWay := context.WithCancelCause(ctx)
	defer giveWay(nil)
	work := term.Work{Text: "deletion of the cluster of a job", Cluster: c.Name, GiveWay: giveWay}
	endDeletion, err := j.Term.BeginDeletion(ctx, work)
	if err != nil {
		return err
	}
	defer endDeletion()
	now, err := j.Store.Outline(ctx, c.Name)
	if err == nil {
		err = life.Unchanged(c)(now) // an attempt that takes it from now on has no checkpoint before this has ended
	}
	if err != nil {
		return err
	}
	err = j.History.Run(ctx, &api.Operation{Kind: history.Delete, Cluster: c.Name, By: history.Automatic}, func(ctx context.Context) (history.Result, error) {
		if err := j.Archive.Discard(ctx, c.Name); err != nil {
			return history.Result{}, err
		}
		return history.Result{Text: "no job needs its checkpoints any more"}, j.forget(ctx, c, work)
	})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// forget removes the record of a cluster, unless another attempt has taken it.
func (j *Jobs) forget(ctx context.Context, c store.Cluster, work term.Work) error {
	release, err := j.Term.Claim(ctx, c.Name, work)
	if err != nil {
		return err
	}
	defer release()
	now, err := j.Store.Outline(ctx, c.Name)
	if err == nil {
		err = life.Unchanged(c)(now)
	}
	if err != nil {
		return err
	}
	defer j.usage.forget(c.Name)
	// This must not give way: its outcome has to be known before an attempt takes the cluster.
	err = j.Term.Surely(j.Term.Context(), func(ctx context.Context) error { return j.Store.DeleteCluster(ctx, j.Term.Fence(), c.Name) })
	if err == nil {
		j.index.forget(c.Job.UID, c.Name)
	}
	return err
}
