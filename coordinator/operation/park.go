package operation

import (
	"cmp"
	"context"
	"errors"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/text"
)

// This file makes a cluster wait for room, and ends that wait.

// Parking asks to save a cluster from a node that is about to leave.
type Parking struct {
	Cluster, Node string
	Needed        func(store.Cluster) bool // reports whether the cluster still depends on the node
	Deadline      time.Time                // when the guests run again, unless the checkpoint is committed
	Transient     bool
	Ordinary      bool // the guests run on after the cut, which may succeed where a barrier has not
}

// Park takes a final checkpoint of a cluster, stops it, and leaves it waiting. It stops the guests even if they have
// run since the cut, because the node would end some of them.
//
// On error: the class is busy if the cluster has to wait for its turn, or has left the node meanwhile.
func (r *Runner) Park(ctx context.Context, order Parking, p Progress) (*api.Checkpoint, error) {
	if err := r.admit(ctx, order.Cluster); err != nil {
		return nil, err
	}
	// The drain of another node may have the cluster, which is no failure for the history.
	ctx, end, err := r.beginSeries(ctx, order.Cluster, string(store.Checkpoint))
	if err != nil {
		return nil, err
	}
	defer end()
	req := &api.CheckpointRequest{Cluster: order.Cluster, ThenStop: true, Transient: order.Transient}
	f := r.finalising(req, order.Deadline, p)
	if order.Ordinary {
		f.obstacle = errors.New("a final checkpoint has exceeded a time limit")
	}
	result, err := r.do(ctx, store.Checkpoint, order.Cluster, "", park{f, order})
	return result.GetCheckpoint(), err
}

type park struct {
	*final
	order Parking
}

func (p park) plan(ctx context.Context) error {
	c, err := p.Store.Cluster(ctx, p.req.GetCluster())
	if err != nil {
		return err
	}
	if c.AtRest() || !p.order.Needed(c) {
		return fault.New(fault.Busy, "cluster %s has changed meanwhile", c.Name)
	}
	return p.final.plan(ctx)
}

func (p park) run(ctx context.Context) (*api.Event, error) {
	defer p.resume()
	result, err := p.final.run(ctx)
	if err != nil {
		return nil, err
	}
	taken := result.GetCheckpoint()
	taken.Warnings = append(taken.Warnings, "the cluster is waiting, because node "+p.order.Node+" is drained")
	// The node's time, or its connection, may end at this very moment.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(p.Term.Context(), cancel)()
	return result, p.stop(ctx, taken, store.Waiting{Checkpoint: taken.GetEpoch(), Node: p.order.Node})
}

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
	o, err := r.restarting(&api.RestartRequest{
		Cluster: waiting.Name, Rollback: true,
		Memory: api.MemoryLoading_MEMORY_LOADING_EAGER, Disks: api.DiskLoading_DISK_LOADING_EAGER,
	}, quiet)
	if err != nil {
		return err
	}
	o.search.oldest = waiting.Waiting.Checkpoint
	work := term.Work{Text: "restart of the waiting cluster"}
	_, err = r.perform(ctx, store.Restart, automatic(history.Restart, waiting.Name), work, continuation{o})
	return err
}

// continuation is a restart that was decided before the cluster was claimed; see conditional.
type continuation struct{ *restart }

func (o continuation) plan(ctx context.Context) error {
	c, err := o.Store.Cluster(ctx, o.cluster)
	if err != nil {
		return err
	}
	if c.Waiting.Checkpoint != o.search.oldest {
		return fault.New(fault.Busy, "an operator has changed cluster %s meanwhile", c.Name)
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	if err := o.endUnfenced(ctx, c, s); err != nil {
		return err
	}
	o.req.On = assign.AsPinned(s, c.Assignments).On
	return o.restart.plan(ctx)
}

// endUnfenced repeats a stop that has failed, if the old guests could reach the outside beside the new ones. A restart
// would pass over their silent node, and no operator is there to judge that.
func (o continuation) endUnfenced(ctx context.Context, c store.Cluster, s *spec.Spec) error {
	if len(c.Waiting.Unended) == 0 || c.Fencing != fencing.Off || !s.ReachesOutside() {
		return nil
	}
	unended, why := o.endGuests(ctx, c, c.Waiting.Unended)
	if len(unended) < len(c.Waiting.Unended) { // a node that has confirmed may be off next time
		note := func(c *store.Cluster) error { c.NoteUnended(unended); return nil }
		if err := o.Store.UpdateCluster(ctx, o.Term.Fence(), c.Name, note); err != nil {
			return err
		}
	}
	if len(unended) == 0 {
		return nil
	}
	err := fault.New(fault.Unavailable, "its old guests are not fenced, and may still reach the world: %s",
		text.OneLine(why))
	return fault.WithHint(err, "if their node is off, run fermata restart "+c.Name)
}

// unfinished is a continuation of another leader, whose guests may run on a node that is silent by now. It fails
// instead of making a new plan, so that the next continuation knows that node.
type unfinished struct{ *restart }

func (o unfinished) plan(ctx context.Context) error {
	changed := fault.New(fault.Unavailable, "the leader has changed during its restart")
	return failed(ctx, o.up, cmp.Or[error](o.up.Look(ctx, nil), changed))
}
