package nodeadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// lookEvery is the pause between two looks at a cluster that is busy, or has been saved.
const lookEvery = 200 * time.Millisecond

// evacuation is a drain with a deadline. It saves and stops all clusters of a node at once. The keeper restarts them,
// so that needs neither the caller nor this leader.
type evacuation struct {
	Admin
	node     string
	deadline time.Time
	progress operation.Progress

	cost time.Duration // of the stable checkpoints of all these clusters, which share the node; set by run
}

func (e evacuation) run(ctx context.Context, report *api.DrainReport) error {
	all, unread := e.Store.Clusters(ctx) // one record must not keep the others from being saved
	var own, held []store.Cluster
	for _, c := range all {
		switch here := len(c.GuestsOn(e.node)) > 0; {
		case here && (c.State != api.ClusterState_CLUSTER_STATE_STOPPED || c.Waits()):
			own = append(own, c)
			if s, err := spec.Stored(c.Name, c.Spec); err == nil && !c.AtRest() {
				e.cost += schedule.Cost(c, s, schedule.ReadsAll(c)).Bound()
			}
		case holdsParts(c, e.node):
			held = append(held, c)
		}
	}
	report.Clusters, report.Parts = make([]*api.DrainedCluster, len(own)), make([]*api.DrainedCluster, len(held))
	limited, cancel := context.WithDeadlineCause(ctx, e.deadline, fault.New(fault.Deadline, "the node's time is over"))
	defer cancel()
	var work sync.WaitGroup
	for i, c := range own {
		work.Go(func() { report.Clusters[i] = e.clear(limited, c) })
	}
	for i, c := range held {
		work.Go(func() { report.Parts[i] = e.handOn(limited, c, e.node, e.progress) })
	}
	work.Wait()
	if ctx.Err() != nil {
		return fault.Wrap(fault.Aborted, context.Cause(ctx),
			"cancelled; the node stays cordoned, and clusters that were saved go on when there is room")
	}
	return unread
}

func (e evacuation) say(format string, args ...any) {
	e.progress(&api.Event{Step: stepDrain, Node: e.node, Text: fmt.Sprintf(format, args...)})
}

// clear takes a cluster off the node, unless somebody else does. c is its record at the beginning of the drain.
func (e evacuation) clear(ctx context.Context, c store.Cluster) *api.DrainedCluster {
	name := c.Name
	var taken *api.Checkpoint
	var last error
	err := wait.Until(ctx, lookEvery, func() (_ bool, err error) {
		if c, err = e.Store.Cluster(ctx, name); err != nil {
			last = err
			return errors.Is(err, store.ErrNotFound), nil
		}
		switch c.State {
		case api.ClusterState_CLUSTER_STATE_STARTING, api.ClusterState_CLUSTER_STATE_STOPPING:
			last = fault.New(fault.Busy, "it is %s", status.Word(c.State))
			return false, nil
		}
		if last = nil; c.Waits() || c.State == api.ClusterState_CLUSTER_STATE_STOPPED || len(c.GuestsOn(e.node)) == 0 {
			return true, nil
		}
		taken, last = e.save(ctx, c)
		return fault.ClassOf(last) != fault.Busy, nil
	})
	if err = cmp.Or(last, err); err != nil {
		// A stop that has failed on some node leaves the cluster waiting all the same.
		if c, _ = e.Store.Cluster(e.Term.Context(), name); !c.Waits() {
			e.say("%scluster %s was not saved: %s", api.WorkAtRisk, name, text.OneLine(err))
			return drained(name, nil, err)
		}
	}
	entry := drained(name, taken, nil)
	epoch := cmp.Or(taken.GetEpoch(), c.Waiting.Checkpoint)
	if epoch == 0 && c.State == api.ClusterState_CLUSTER_STATE_RUNNING { // another command has moved it
		epoch = c.Lineage.Origin
	}
	if epoch == 0 {
		entry.Problem = "another command has stopped or started it meanwhile"
		return entry
	}
	entry.CheckpointId = record.ID(name, epoch)
	e.follow(ctx, entry, epoch)
	return entry
}

// save parks a cluster. The repository gets only the first half of the time if the tiers can take over.
func (e evacuation) save(ctx context.Context, c store.Cluster) (*api.Checkpoint, error) {
	order := operation.Parking{Cluster: c.Name, Node: e.node, Deadline: e.deadline}
	left := time.Until(e.deadline)
	tooSlow := func(cost time.Duration, cause string) {
		if cost > left {
			e.say("%scluster %s may not be saved in time: that may take %s, and %s are left; %s", api.WorkAtRisk,
				c.Name, cost.Round(100*time.Millisecond), left.Round(100*time.Millisecond), cause)
		}
	}
	if obstacle := e.Operations.TierObstacle(ctx, c); obstacle != nil {
		tooSlow(e.cost, "no tier can take it: "+text.OneLine(obstacle))
		return e.Operations.Park(ctx, order, e.progress)
	}
	if e.cost <= left/2 {
		first := order
		first.Deadline = time.Now().Add(left / 2)
		taken, err := e.Operations.Park(ctx, first, e.progress)
		if class := fault.ClassOf(err); err == nil || class == fault.Busy || class == fault.Invalid || ctx.Err() != nil {
			return taken, err
		}
		e.say("the repository has not taken cluster %s, so the tiers do: %s", c.Name, text.OneLine(err))
	} else {
		tooSlow(c.Tier.Cost, "even the tiers are too slow")
		e.say("the repository may be too slow for cluster %s, so the tiers take it", c.Name)
	}
	order.Transient = true
	return e.Operations.Park(ctx, order, e.progress)
}

// follow completes the entry of a cluster that was saved. It waits until the checkpoint is durable, and the cluster runs
// or has found no room, but not until the very end of the node's time.
func (e evacuation) follow(ctx context.Context, entry *api.DrainedCluster, epoch uint64) {
	ctx, cancel := context.WithTimeout(ctx, time.Until(e.deadline)*9/10)
	defer cancel()
	entry.Waiting = "its record cannot be read"
	var begun time.Time // of the checkpoint, if it was seen in the tiers
	look := func() (bool, error) {
		c, err := e.Store.Outline(e.Term.Context(), entry.GetName())
		if err != nil {
			return errors.Is(err, store.ErrNotFound), nil
		}
		if k, transient := c.Tier.Find(epoch); transient && begun.IsZero() {
			begun = k.Begun
			e.say("cluster %s is saved as %s, which is not durable yet", c.Name, entry.GetCheckpointId())
		}
		entry.NotDurable = c.Checkpoints.Last.Before(begun)
		settled := true
		switch {
		case c.State == api.ClusterState_CLUSTER_STATE_RUNNING && c.Since > epoch:
			entry.Waiting = ""
		case c.Tier.Lost.Epoch == epoch:
			entry.Waiting, entry.Problem = "", "its checkpoint was lost before it was durable"
			return true, nil
		case c.Job.ID != "":
			entry.Waiting = "its job is requeued"
		case !c.Waits():
			entry.Waiting, entry.Problem = "", "it was saved, but does not go on: "+cmp.Or(c.Reason, "it was stopped")
		default:
			entry.Waiting, settled = cmp.Or(c.Waiting.Reason, "it is being restarted"), c.Waiting.Reason != ""
		}
		return settled && !entry.NotDurable, nil
	}
	if done, _ := look(); !done {
		_ = wait.Until(ctx, lookEvery, look) // the entry says how far the cluster has come
	}
}
