package operation

import (
	"cmp"
	"context"
	"fmt"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/claim"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/recovery"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/tier"
)

// automatic describes an operation that no operator has asked for.
func automatic(kind, cluster string) *api.Operation {
	return &api.Operation{Kind: kind, Cluster: cluster, By: history.Automatic}
}

// Recover restarts a cluster that has failed, from the newest intact checkpoint of its present run. failed is
// its record when the failure was noted. An automatic checkpoint gives way.
//
// On error: the class is busy if the restart has to wait for its turn, or if the cluster has changed.
func (r *Runner) Recover(ctx context.Context, failed store.Cluster) error {
	needs := life.Unchanged(failed)
	damaged, err := r.awaitCertainty(ctx, failed.Name, needs)
	if err != nil {
		return err
	}
	o, err := r.replacing(failed, &api.RestartRequest{
		Memory: api.MemoryLoading_MEMORY_LOADING_AUTO, StepClock: failed.Job.StepClock,
	}, quiet)
	if err != nil {
		return err
	}
	o.up.Automatic, o.up.FallsBack, o.search.doomed = true, fallsBack(failed), r.doomed(failed)
	t := task{store.Restart, automatic(history.Recovery, failed.Name), term.Work{Text: "automatic recovery"}, needs}
	result, err := r.perform(ctx, t, recovering{o, needs, damaged})
	if err == nil {
		_, err = o.arrive(ctx, result)
	}
	return err
}

// replacing returns a rollback of a cluster in which only pinned guests keep their nodes. It completes req.
func (r *Runner) replacing(c store.Cluster, req *api.RestartRequest, p Progress) (*restart, error) {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return nil, err
	}
	req.Cluster, req.Rollback, req.On = c.Name, true, assign.AsPinned(s, c.Assignments).On
	return r.restarting(req, p)
}

// recovering is a restart that looks at its failure again when it has made its plan. The plan may have read the whole
// checkpoint. Meanwhile the policy may have changed, or the node come back.
type recovering struct {
	*restart
	needs   life.Precondition
	damaged bool // the damage that nodes report has been confirmed
}

func (o recovering) plan(ctx context.Context) error {
	if err := o.restart.plan(ctx); err != nil {
		return err
	}
	c, err := o.Store.Cluster(ctx, o.cluster)
	if err != nil {
		return err
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err = cmp.Or(o.needs(c), err); err != nil {
		return err
	}
	// The nodes may also have answered with damage that their registrations did not show yet.
	if f, _ := recovery.Observe(c, o.up.Seen, o.Nodes.Lost); f.Causes == 0 || onlySuspected(f, s) && !o.damaged {
		return fault.New(fault.Busy, "the failure of cluster %s may be over", o.cluster)
	}
	return nil
}

// TakeAutomatic takes a checkpoint that no operator has asked for. It gives way to operators'
// commands.
//
// On error: the class is busy if the checkpoint has to wait for its turn.
func (r *Runner) TakeAutomatic(ctx context.Context, cluster string) error {
	if err := r.admit(ctx, cluster); err != nil {
		return err
	}
	return claim.Yielding(ctx, func(ctx context.Context, giveWay context.CancelCauseFunc) error {
		work := term.Work{Text: automaticCheckpoint, GiveWay: giveWay}
		t := task{kind: store.Checkpoint, about: automatic(history.Checkpoint, cluster), work: work}
		_, err := r.perform(ctx, t, watched{r.checkpointing(&api.CheckpointRequest{Cluster: cluster}, quiet)})
		return err
	})
}

// Retain deletes the checkpoints of a cluster that no rule of its schedule keeps. It gives way to
// operators' commands; the next call deletes the rest.
//
// On error: the class is busy if the deletion has to wait for its turn.
func (r *Runner) Retain(ctx context.Context, cluster string) error {
	return claim.Yielding(ctx, func(ctx context.Context, giveWay context.CancelCauseFunc) error {
		end, err := r.Term.BeginDeletion(ctx, term.Work{
			Text: "automatic deletion of old checkpoints of cluster " + cluster, Cluster: cluster, GiveWay: giveWay,
		})
		if err != nil {
			return err
		}
		defer end()
		c, err := r.Store.Cluster(ctx, cluster)
		if err != nil {
			return err
		}
		s, err := spec.Stored(c.Name, c.Spec)
		if err != nil {
			return err
		}
		return r.History.Run(ctx, automatic(history.Retention, cluster), func(ctx context.Context) (history.Result, error) {
			return history.Result{}, r.Archive.Retain(ctx, c, s.Policies.Checkpoint.Keep)
		})
	})
}

// SetSchedule changes when automatic checkpoints of a cluster are taken, and which are kept. It
// does not wait for an operation on the cluster. It first ends an automatic deletion, which
// follows the old rules.
func (r *Runner) SetSchedule(ctx context.Context, cluster string, plan spec.Schedule) (*api.Cluster, error) {
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "change of the schedule of cluster " + cluster, Cluster: cluster})
	if err != nil {
		return nil, err
	}
	defer end()
	text := "checkpoint every " + plan.Every.String()
	if plan.Transient != spec.Never {
		text += ", transient " + plan.Transient.String()
	}
	if plan.Trickle != spec.Never {
		text += ", trickle " + plan.Trickle.String()
	}
	return r.setPolicy(ctx, cluster, text, func(c *store.Cluster) error {
		was, err := spec.Stored(c.Name, c.Spec)
		if err != nil {
			return err
		}
		c.Retention = schedule.Replacing(was.Policies.Checkpoint, plan, *c)
		c.Spec, err = spec.WithSchedule(c.Spec, plan)
		c.Checkpoints, c.Tier.Brake = c.Checkpoints.Forgiven(), tier.Brake{} // the reason for failures may be gone
		return err
	})
}

// SetRecovery changes the recovery and fencing policies of a cluster to those of p. It does not wait for an
// operation on the cluster. A failure that was given up is tried again.
func (r *Runner) SetRecovery(ctx context.Context, cluster string, p spec.Policies) (*api.Cluster, error) {
	return r.setPolicy(ctx, cluster, fmt.Sprintf("recovery %s, fence %s", p.Recovery.Mode, p.Fencing()), func(c *store.Cluster) (err error) {
		if c.Spec, err = spec.WithRecovery(c.Spec, p); err != nil {
			return err
		}
		return life.Change(life.ChangeRecoveryPolicy{})(c)
	})
}

func (r *Runner) setPolicy(ctx context.Context, cluster, policy string, change func(*store.Cluster) error) (*api.Cluster, error) {
	err := r.History.Run(ctx, &api.Operation{Kind: history.Policy, Cluster: cluster}, func(ctx context.Context) (history.Result, error) {
		return history.Result{Text: policy}, r.Term.Surely(ctx, func(ctx context.Context) error {
			return r.Store.UpdateCluster(ctx, r.Term.Fence(), cluster, change)
		})
	})
	if err != nil {
		return nil, err
	}
	r.Logger.Info("policy changed", "cluster", cluster, "policy", policy)
	return r.Status.Cluster(ctx, cluster)
}
