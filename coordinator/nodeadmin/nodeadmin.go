// Package nodeadmin takes nodes out of service: it cordons, drains and forgets them.
package nodeadmin

import (
	"cmp"
	"context"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/internal/caller"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Admin does this work during one term. All fields but Ladders are required.
//
// Concurrency: safe for use by several goroutines.
type Admin struct {
	Term       *term.Term
	Store      store.Store
	Nodes      *inventory.Registry
	Operations *operation.Runner
	History    *history.History
	Ladders    *life.Ladders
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
		return reason, a.setCordon(ctx, node, cmp.Or(reason, "by "+caller.Shown(history.Current(ctx).By)))
	})
}

// Uncordon undoes Cordon.
func (a Admin) Uncordon(ctx context.Context, node string) error {
	return a.run(ctx, history.Uncordon, node, func(ctx context.Context) (string, error) { return "", a.setCordon(ctx, node, "") })
}

func (a Admin) setCordon(ctx context.Context, node, reason string) error {
	_, err := a.Nodes.ChangeCordon(ctx, node, func(string) string { return reason })
	return err
}

// leaving is the cordon of a node that has asked to leave.
const leaving = "the node has left; its next boot lifts this cordon"

// Return lifts the cordon of Leave, and no other. It returns the cordon that remains.
func (a Admin) Return(ctx context.Context, node string) (cordon string, err error) {
	info, err := inventory.Lookup(ctx, a.Store, node)
	if err != nil || info.GetCordon() != leaving {
		return info.GetCordon(), err
	}
	err = a.run(ctx, history.Uncordon, node, func(ctx context.Context) (_ string, err error) {
		cordon, err = a.Nodes.ChangeCordon(ctx, node, func(now string) string {
			if now == leaving {
				return ""
			}
			return now
		})
		return "the node is back", err
	})
	return cordon, err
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
			if a.finished(c) { // without the node's report, a recovery would take it for failed
				return "", fault.New(fault.Busy, "cluster %s has finished on node %s; use `fermata cluster stop %[1]s` first",
					c.Name, node)
			}
			if !life.HasRemains(c) {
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
		if life.MayHaveGuests(c) && len(c.GuestsOn(node)) > 0 {
			on = append(on, c)
		}
	}
	return on, err
}
