// Package nodeadmin takes nodes out of service: it cordons, drains and forgets them.
package nodeadmin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// stepDrain names the progress events of a drain itself.
const stepDrain = "drain"

// Admin does this work during one term. All fields are required.
//
// Concurrency: safe for use by several goroutines.
type Admin struct {
	Term       *term.Term
	Store      store.Store
	Nodes      *inventory.Registry
	Operations *operation.Runner
	History    *history.History
}

// run runs an operation on a node that has registered.
func (a Admin) run(ctx context.Context, kind, node string, do func(context.Context) (string, error)) error {
	if _, err := inventory.Lookup(ctx, a.Store, node); err != nil {
		return err
	}
	return a.History.Run(ctx, &api.Operation{Kind: kind, Node: node}, func(ctx context.Context) (history.Result, error) {
		text, err := do(ctx)
		return history.Result{Text: text}, err
	})
}

// Cordon keeps new guests off a node. The default reason names the caller.
func (a Admin) Cordon(ctx context.Context, node, reason string) error {
	return a.run(ctx, history.Cordon, node, func(ctx context.Context) (string, error) {
		return reason, a.setCordon(ctx, node, cmp.Or(reason, "by "+history.Current(ctx).By))
	})
}

// Uncordon undoes Cordon.
func (a Admin) Uncordon(ctx context.Context, node string) error {
	return a.run(ctx, history.Uncordon, node, func(ctx context.Context) (string, error) { return "", a.setCordon(ctx, node, "") })
}

func (a Admin) setCordon(ctx context.Context, node, reason string) error {
	return a.Term.Surely(ctx, func(ctx context.Context) error { return a.Store.CordonNode(ctx, a.Term.Fence(), node, reason) })
}

// Forget removes a lost node on which no running cluster has guests.
func (a Admin) Forget(ctx context.Context, node string) error {
	return a.run(ctx, history.Forget, node, func(ctx context.Context) (string, error) {
		if a.Nodes.Lost(node) == nil {
			return "", fault.New(fault.Busy, "node %s is not lost; drain it and stop its agent first", node)
		}
		clusters, err := a.clustersOn(ctx, node)
		if err != nil {
			return "", err
		}
		for _, c := range clusters {
			if c.State != api.ClusterState_CLUSTER_STATE_BROKEN {
				return "", fault.New(fault.Busy, "cluster %s has guests on node %s; use `fermata rollback %[1]s` first", c.Name, node)
			}
		}
		return "", a.Nodes.Forget(ctx, node)
	})
}

// clustersOn returns the clusters that may have guests on a node.
func (a Admin) clustersOn(ctx context.Context, node string) (on []store.Cluster, err error) {
	all, err := a.Store.Clusters(ctx)
	for _, c := range all {
		if c.State != api.ClusterState_CLUSTER_STATE_STOPPED && len(c.GuestsOn(node)) > 0 {
			on = append(on, c)
		}
	}
	return on, err
}

// Drain cordons a node and moves its clusters to other nodes, one after the other. A cluster that cannot
// move is part of the report, not an error. When ctx ends, the remaining clusters stay where they are.
func (a Admin) Drain(ctx context.Context, req *api.DrainNodeRequest, p operation.Progress) (*api.Event, error) {
	node := req.GetName()
	report := &api.DrainReport{Node: node}
	var stuck []string
	err := a.run(ctx, history.Drain, node, func(ctx context.Context) (string, error) {
		if err := a.setCordon(ctx, node, cmp.Or(req.GetReason(), "drained by "+history.Current(ctx).By)); err != nil {
			return "", err
		}
		clusters, err := a.clustersOn(ctx, node)
		if err != nil {
			return "", err
		}
		for i, c := range clusters {
			p(&api.Event{Step: stepDrain, Node: node, Text: fmt.Sprintf("moving cluster %s (%d of %d)", c.Name, i+1, len(clusters))})
			drained := &api.DrainedCluster{Name: c.Name}
			if drained.CheckpointId, err = a.move(ctx, c, node, p); ctx.Err() != nil {
				return "", fault.Wrap(fault.Aborted, context.Cause(ctx), "cancelled at cluster %s (%d of %d); the node stays cordoned", c.Name, i+1, len(clusters))
			} else if err != nil {
				drained.Problem, stuck = text.OneLine(err), append(stuck, c.Name)
			}
			report.Clusters = append(report.Clusters, drained)
		}
		if len(stuck) > 0 {
			return "", fault.New(fault.Busy, "not moved: %s", strings.Join(stuck, ", "))
		}
		return fmt.Sprintf("clusters moved: %d", len(clusters)), nil
	})
	if err != nil && (len(stuck) == 0 || fault.ClassOf(err) != fault.Busy) {
		return nil, err
	}
	return &api.Event{Result: &api.Event_Drain{Drain: report}}, nil
}

// move checkpoints a cluster and restarts it on other nodes than the cordoned one. It returns the
// checkpoint.
func (a Admin) move(ctx context.Context, c store.Cluster, node string, p operation.Progress) (checkpoint string, err error) {
	if err := a.checkMovable(ctx, c, node); err != nil {
		return "", err
	}
	taken, err := a.Operations.Checkpoint(ctx, &api.CheckpointRequest{Cluster: c.Name}, p)
	if err != nil {
		return "", err
	}
	// An automatic checkpoint may follow at once, and let held frames out. The restart then uses that one.
	moved, err := a.Operations.Move(ctx, c.Name, taken.GetCheckpoint().GetEpoch(), p)
	return moved.GetRestart().GetCheckpointId(), err
}

// checkMovable says why a cluster cannot leave a node, before a checkpoint is taken in vain.
func (a Admin) checkMovable(ctx context.Context, c store.Cluster, node string) error {
	if c.State != api.ClusterState_CLUSTER_STATE_RUNNING {
		return fmt.Errorf("it is %s", status.Word(c.State))
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	pinned := assign.AsPinned(s, c.Assignments)
	for _, g := range s.Guests {
		switch {
		case g.Adopt != "":
			return fmt.Errorf("guest %s is adopted, so only its owner can start it elsewhere", g.Name)
		case pinned.On[g.Name] == node:
			return fmt.Errorf("guest %s is pinned to the node; take a checkpoint, and use `fermata rollback %s --on %[1]s=NODE`", g.Name, c.Name)
		}
	}
	seen, err := a.Nodes.Inventory(ctx)
	if err == nil {
		_, err = assign.Guests(s, seen, pinned)
	}
	return err
}
