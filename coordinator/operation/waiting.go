package operation

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// This file says where a cluster can wait for room, and ends that wait.

// TierObstacle returns why a transient checkpoint of a cluster would not outlast its cordoned nodes, or nil.
func (r *Runner) TierObstacle(ctx context.Context, c store.Cluster) error {
	if r.Tiers == nil {
		return errors.New("there are no tiers")
	}
	members, err := r.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return err
	}
	if err := r.Tiers.CheckStaying(ctx, c, members); err != nil {
		return err
	}
	if c.Tier.Base < c.Since {
		return errNoBase
	}
	return r.Tiers.Limits.CheckRound(c, time.Now())
}

// HasRoom returns why a waiting cluster does not fit the nodes, or nil. It calls none of them.
func (r *Runner) HasRoom(ctx context.Context, c store.Cluster) error {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	infos, err := r.Store.Nodes(ctx)
	if err != nil {
		return err
	}
	seen := inventory.Registered(infos)
	for _, v := range seen {
		v.Answered = v.Alive
	}
	_, err = assign.Guests(s, seen, assign.AsPinned(s, c.Assignments))
	return err
}

// Continue restarts a cluster that waits. It loads everything first: the nodes and the repository may be about to leave
// as well.
//
// On error: the class is busy if the restart has to wait for its turn, or if the cluster has changed.
func (r *Runner) Continue(ctx context.Context, waiting store.Cluster) error {
	o, err := r.replacing(waiting, &api.RestartRequest{
		Memory: api.MemoryLoading_MEMORY_LOADING_EAGER, Disks: api.DiskLoading_DISK_LOADING_EAGER,
	}, quiet)
	if err != nil {
		return err
	}
	o.continues, o.search.oldest = true, waiting.Waiting.Checkpoint
	work := term.Work{Text: "restart of the waiting cluster"}
	t := task{store.Restart, automatic(history.Restart, waiting.Name), work, life.Unchanged(waiting)}
	_, err = r.perform(ctx, t, continuation{o})
	return err
}

// continuation is a restart that first repeats a stop that has failed, if that is necessary.
type continuation struct{ *restart }

func (o continuation) plan(ctx context.Context) error {
	if err := o.endUnfenced(ctx); err != nil {
		return err
	}
	return o.restart.plan(ctx)
}

func (o continuation) endUnfenced(ctx context.Context) error {
	c, err := o.Store.Cluster(ctx, o.cluster)
	if err != nil {
		return err
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	nodes := life.Unfenced(c, s.ReachesOutside())
	if len(nodes) == 0 {
		return nil
	}
	unended, why := o.endGuests(ctx, c, nodes)
	if len(unended) < len(nodes) {
		confirmed := life.Change(life.ConfirmEnd{Unended: unended})
		if err := o.Store.UpdateCluster(ctx, o.Term.Fence(), c.Name, confirmed); err != nil {
			return err
		}
	}
	if len(unended) == 0 {
		return nil
	}
	err = fault.New(fault.Unavailable, "its old guests are not fenced, and may still reach the world: %s",
		text.OneLine(why))
	return fault.WithHint(err, "if their node is off, run fermata restart "+c.Name)
}
