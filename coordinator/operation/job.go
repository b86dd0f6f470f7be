package operation

import (
	"context"
	"errors"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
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

// Resume is a rollback to the newest intact checkpoint of the cluster's present run. It uses none that is older than
// oldest.
func (r *Runner) Resume(ctx context.Context, cluster string, oldest uint64, p Progress) (*api.Event, error) {
	return r.ResumeAttempt(ctx, cluster, oldest, nil, p)
}

// ResumeAttempt is Resume with the wishes of a job, which may be nil.
func (r *Runner) ResumeAttempt(
	ctx context.Context, cluster string, oldest uint64, wishes *api.BeginAttemptRequest, p Progress,
) (*api.Event, error) {
	req := &api.RestartRequest{
		Cluster: cluster, Rollback: true, AnyCpuVendor: wishes.GetAnyCpuVendor(), StepClock: wishes.GetStepClock(),
	}
	o, err := r.restarting(req, p)
	if err != nil {
		return nil, err
	}
	o.search.oldest = max(oldest, 1)
	return r.do(ctx, store.Restart, cluster, "", o)
}

// StopAutomatic stops a cluster although no operator has asked for that.
func (r *Runner) StopAutomatic(ctx context.Context, cluster string) error {
	return r.stopAutomatic(ctx, cluster, nil)
}

// StopUnchanged is StopAutomatic, unless the cluster has changed since its record was seen. The class is busy then.
func (r *Runner) StopUnchanged(ctx context.Context, seen store.Cluster) error {
	return r.stopAutomatic(ctx, seen.Name, life.Unchanged(seen))
}

func (r *Runner) stopAutomatic(ctx context.Context, cluster string, needs life.Precondition) error {
	t := task{store.Stop, automatic(history.Stop, cluster), term.Work{Text: "automatic stop"}, needs}
	_, err := r.perform(ctx, t, &stop{Runner: r, name: cluster, progress: quiet})
	return err
}

func (r *Runner) admit(ctx context.Context, cluster string) error {
	if r.Admit == nil || !store.IsJobCluster(cluster) {
		return nil
	}
	return r.Admit(ctx, cluster)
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
