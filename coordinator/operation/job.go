package operation

import (
	"context"
	"errors"

	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

type provisoKey struct{}

// Provided returns a context in which a start, stop, checkpoint or restart first calls check, when it has claimed
// its cluster. An error of check ends it.
func Provided(ctx context.Context, check func(store.Job) error) context.Context {
	return context.WithValue(ctx, provisoKey{}, check)
}

func (r *Runner) checkProviso(ctx context.Context, cluster string) error {
	check, given := ctx.Value(provisoKey{}).(func(store.Job) error)
	if !given {
		return nil
	}
	c, err := r.Store.Outline(ctx, cluster)
	if err != nil {
		return err
	}
	return check(c.Job)
}

// Resume is a rollback to the newest intact checkpoint. It uses none that is older than oldest.
func (r *Runner) Resume(ctx context.Context, cluster string, oldest uint64, p Progress) (*api.Event, error) {
	o, err := r.restarting(&api.RestartRequest{Cluster: cluster, Rollback: true}, p)
	if err != nil {
		return nil, err
	}
	o.oldest = oldest
	return r.do(ctx, store.Restart, cluster, "", o)
}

// StopAutomatic stops a cluster although no operator has asked for that.
func (r *Runner) StopAutomatic(ctx context.Context, cluster string) error {
	o := &stop{Runner: r, name: cluster, progress: quiet}
	_, err := r.perform(ctx, store.Stop, automatic(history.Stop, cluster), term.Work{Text: "automatic stop"}, o)
	return err
}

// tenant returns the job in which the restarted guests run, or nil. A dry run needs none.
func (r *restart) tenant(ctx context.Context) (*api.Job, error) {
	if !store.IsJobCluster(r.cluster) {
		return nil, nil
	}
	c, err := r.Store.Outline(ctx, r.cluster)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	}
	if c.Name = r.cluster; r.req.GetDryRun() && !c.Job.Runs() {
		return nil, nil
	}
	return c.Tenant()
}
