package operation

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/incarnate"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// branch is a restart from a checkpoint of another cluster. It does not claim that cluster, which may be running.
type branch struct {
	*restart
	fresh bool // the store did not know the name; set by plan
}

// Branch starts a checkpoint as a new cluster. If it fails, the new cluster is gone again.
func (r *Runner) Branch(ctx context.Context, req *api.BranchRequest, p Progress) (*api.Event, error) {
	b, err := r.branching(req, p)
	if err != nil {
		return nil, err
	}
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "branch of " + req.GetCheckpointId(), Cluster: b.search.cluster})
	if err != nil {
		return nil, err
	}
	result, err := r.doOnce(ctx, store.Restart, b.cluster, req.GetRequestId(), b)
	if end(); err != nil {
		return nil, r.explainMissing(ctx, b.search.cluster, b.search.named, err)
	}
	if result, err = b.arrive(ctx, result); err != nil {
		return nil, errors.Join(err, b.forget())
	}
	return result, nil
}

func (r *Runner) branching(req *api.BranchRequest, p Progress) (*branch, error) {
	of, epoch, err := record.ParseID(req.GetCheckpointId())
	name := req.GetName()
	switch {
	case err != nil:
		return nil, err
	case name == of:
		return nil, fault.New(fault.Invalid, "a branch needs another name than its original, %s", of)
	case store.IsJobCluster(name):
		return nil, reservedName(name)
	}
	memory, err := memoryLoading(req.GetMemory())
	if err != nil {
		return nil, err
	}
	up := r.leader.Raise(incarnate.Order{
		Kind: store.Restart, Into: name, Request: req, StepClock: req.GetStepClock(), Progress: p, Memory: memory,
		Copies: !req.GetSameRandomness(), AnyVendor: req.GetAnyCpuVendor(),
	})
	return &branch{restart: &restart{
		Runner: r, cluster: name, up: up, begun: time.Now(), search: search{up: up, cluster: of, named: epoch},
		req: &api.RestartRequest{
			Cluster: name, On: req.GetOn(), Nodes: req.GetNodes(), StepClock: req.GetStepClock(), Memory: req.GetMemory(),
		},
	}}, nil
}

// screen refuses the name of a cluster that has guests or checkpoints.
func (b *branch) screen(ctx context.Context) error {
	c, err := b.Store.Cluster(ctx, b.cluster)
	b.fresh = errors.Is(err, store.ErrNotFound)
	switch {
	case err != nil && !b.fresh:
		return err
	case !b.fresh && life.MayHaveGuests(c):
		return b.taken("is " + status.Word(c.State))
	}
	epochs, err := b.Archive.Epochs(ctx, b.cluster)
	if len(epochs) > 0 {
		return b.taken("has checkpoints")
	}
	return err
}

func (b *branch) taken(why string) error {
	return fault.New(fault.Exists, "cluster %s %s; choose another name for the branch", b.cluster, why)
}

func (b *branch) plan(ctx context.Context) error {
	if b.up.Phase() != incarnate.Planning {
		return b.restart.plan(ctx)
	}
	if err := b.screen(ctx); err != nil {
		return err
	}
	if err := b.restart.plan(ctx); err != nil {
		return err
	}
	if len(b.up.Seen.Guests(b.cluster)) > 0 { // the store may have been lost
		return b.taken("has guests")
	}
	if b.fresh {
		return nil
	}
	// A stopped branch of the same guests has nothing to lose. A coordinator that died may have left it.
	c, err := b.Store.Cluster(ctx, b.cluster)
	if err != nil {
		return err
	}
	differs, err := b.source.replacesSpecOf(c)
	if differs {
		return b.taken("has another specification")
	}
	return err
}

func (b *branch) run(ctx context.Context) (*api.Event, error) {
	result, err := b.restart.run(ctx)
	if err != nil {
		return nil, errors.Join(err, b.forget())
	}
	return result, nil
}

// forget deletes the cluster of a branch that has failed, if it is new and has no guests.
func (b *branch) forget() error {
	lasts := b.Term.Context()
	c, err := b.Store.Cluster(lasts, b.cluster)
	if !b.fresh || err != nil || life.MayHaveGuests(c) {
		return nil
	}
	return b.Store.DeleteCluster(lasts, b.Term.Fence(), b.cluster)
}

func (b *branch) recover(ctx context.Context) error { return b.carryOn(ctx, b.up, b) }

// reviveBranch continues a branch that another coordinator began.
func (r *Runner) reviveBranch(rec store.Operation) (operation, error) {
	req := &api.BranchRequest{}
	in, err := incarnate.IntentOf(rec, req)
	if err != nil {
		return nil, err
	}
	b, err := r.branching(req, quiet)
	if err != nil {
		return nil, err
	}
	b.up.Resume(rec, in)
	return b, nil
}
