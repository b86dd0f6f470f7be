package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/outside"
	"fermata/protocol/round"
	"fermata/protocol/text"
)

// final is a checkpoint whose guests stay paused after the cut, so that they can be ended without having run again. Its
// user must call resume in the end.
type final struct {
	*checkpoint
	limit *standstill

	obstacle error // why the guests run on after the cut, as they do with older agents
}

// finalising returns the checkpoint of a request with ThenStop. The guests run again at deadline, unless that is zero.
func (r *Runner) finalising(req *api.CheckpointRequest, deadline time.Time, p Progress) *final {
	limit := &standstill{deadline: deadline}
	return &final{checkpoint: r.checkpointing(req, limit.noting(p)), limit: limit}
}

func (f *final) plan(ctx context.Context) error {
	if err := f.limit.run(ctx, f.checkpoint.plan); err != nil || f.first != nil {
		return err
	}
	for _, g := range f.spec.Guests {
		if g.Adopt != "" {
			return fault.New(fault.Invalid, "guest %s is adopted, so only its owner can end it", g.Name)
		}
	}
	if i := slices.IndexFunc(f.infos, cannotStay); i >= 0 {
		f.obstacle = fmt.Errorf("the agent or QEMU of node %s is too old to keep guests paused", f.infos[i].GetName())
	}
	if f.obstacle != nil {
		ordinary, err := cutFor(&api.CheckpointRequest{Cut: f.req.Cut}, f.spec)
		f.options.Cut = ordinary
		return err
	}
	// The cut gets as long as a coloured one. The guests will be paused for longer anyway.
	f.options.PauseBudget += f.options.SkewBudget
	f.stay = f.Rounds.NewStay()
	return nil
}

func cannotStay(n *api.NodeInfo) bool {
	return n.GetAlive() && !slices.Contains(n.GetFeatures(), api.FeatureFinal)
}

func (f *final) run(ctx context.Context) (result *api.Event, err error) {
	err = f.limit.run(ctx, func(ctx context.Context) (err error) {
		result, err = f.checkpoint.run(ctx)
		return err
	})
	if err != nil {
		return nil, fault.WithHint(err, "the checkpoint was not final: the guests go on")
	}
	return result, nil
}

// paused returns nil if no guest has run since the cut.
func (f *final) paused() error {
	if f.stay == nil {
		return f.obstacle
	}
	return f.stay.Paused(f.Term.Context())
}

// resume lets the guests run, unless they have been ended.
func (f *final) resume() {
	if f.stay != nil {
		f.stay.Resume(f.Term.Context())
	}
}

// ended completes the report of the checkpoint when its guests have ended.
func (f *final) ended(taken *api.Checkpoint) {
	ran := f.obstacle
	if f.stay != nil {
		ran = f.stay.Ended(f.Term.Context())
	}
	taken.Stopped, taken.Final = true, ran == nil
	if ran != nil {
		taken.NotFinal = text.OneLine(ran)
	}
	if taken.GetLevel() == api.LevelTransient && f.spec != nil && f.spec.Has(outside.Hold) {
		taken.Warnings = append(taken.Warnings, "frames that were held until a stable checkpoint have been dropped")
	}
}

// stop ends the guests, whether they have run since the cut or not.
func (f *final) stop(ctx context.Context, taken *api.Checkpoint, waits store.Waiting) error {
	o := &stop{Runner: f.Runner, name: f.cluster.Name, progress: f.progress, waits: waits, cluster: f.cluster}
	if _, err := o.run(ctx); err != nil {
		return fmt.Errorf("took %s, but could not stop the cluster: %w", taken.GetId(), err)
	}
	f.ended(taken)
	return nil
}

// thenStop is the operation that takes a final checkpoint and stops its cluster. If a guest has run since the cut, it
// lets all run on instead.
type thenStop struct{ *final }

func (r *Runner) thenStopping(req *api.CheckpointRequest, p Progress) thenStop {
	var deadline time.Time
	if by := req.GetFinishByUnixNs(); by != 0 {
		deadline = time.Now().Add(r.Clock.Until(time.Unix(0, by)))
	}
	return thenStop{r.finalising(req, deadline, p)}
}

func (t thenStop) run(ctx context.Context) (*api.Event, error) {
	defer t.resume()
	result, err := t.final.run(ctx)
	if err != nil {
		return nil, err
	}
	taken := result.GetCheckpoint()
	if t.first != nil {
		return result, t.recall(ctx, taken)
	}
	ran := t.paused()
	if ran == nil && ctx.Err() != nil {
		ran = errors.New("the command was cancelled after the commit")
	}
	if ran != nil {
		taken.NotFinal = text.OneLine(ran)
		return result, nil
	}
	return result, t.stop(ctx, taken, store.Waiting{})
}

// recall finds out what has followed the checkpoint of a request that is repeated.
func (t thenStop) recall(ctx context.Context, taken *api.Checkpoint) error {
	c, err := t.Store.Cluster(ctx, taken.GetCluster())
	if err != nil {
		return err
	}
	stay, err := t.stayOf(ctx, c, taken.GetEpoch())
	if err != nil {
		return err
	}
	_, stopped := c.Completed.Find(operationID(store.Checkpoint, t.req.GetRequestId()))
	switch {
	case c.Since > taken.GetEpoch():
		taken.NotFinal = "the cluster has been started again since the first request"
	case stopped:
		t.stay = stay
		t.ended(taken)
	default:
		t.stay = stay // the guests may be waiting for the end of their lease
		taken.NotFinal = "the first request has ended before it could stop the cluster"
	}
	return nil
}

// stayOf returns the stay of an earlier round on the nodes that c names.
func (r *Runner) stayOf(ctx context.Context, c store.Cluster, epoch uint64) (*rounds.Stay, error) {
	infos, err := r.Store.NodesNamed(ctx, c.AssignedNodes())
	job := rounds.Job{Round: round.ID{Cluster: c.Name, Epoch: round.Epoch(epoch)}, Fence: r.Term.Fence().API()}
	for _, info := range infos {
		job.Members = append(job.Members, deploy.NodeOf(info))
	}
	if err == nil && len(infos) < len(c.AssignedNodes()) {
		err = fault.New(fault.Unavailable, "a node of cluster %s is no longer registered", c.Name)
	}
	return r.Rounds.StayOf(job), err
}

// WasFinal returns nil if the nodes that c names confirm that a checkpoint was final.
func (r *Runner) WasFinal(ctx context.Context, c store.Cluster, epoch uint64) error {
	if !c.Waits() && c.Since > epoch { // the nodes remember a final round beyond a restart
		return errors.New("the cluster has run since, and another command has rolled it back")
	}
	stay, err := r.stayOf(ctx, c, epoch)
	if err != nil {
		return err
	}
	return stay.Ended(ctx)
}
