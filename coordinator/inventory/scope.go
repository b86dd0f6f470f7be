package inventory

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
	"fermata/protocol/wait"
)

// A site may have a thousand nodes and as many jobs. So the work for one cluster reads and queries only the nodes
// that concern it.

func (r *Registry) noteReport(info *api.NodeInfo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reported[info.GetName()] = info
}

// reporting returns the nodes whose latest registration matches.
func (r *Registry) reporting(matches func(*api.NodeInfo) bool) (names []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, info := range r.reported {
		if matches(info) {
			names = append(names, name)
		}
	}
	return names
}

// Hosting returns the nodes that have registered an attempt of a job, whether they are alive or not. An agent
// registers within a second after an attempt has begun.
func (r *Registry) Hosting(attempt *api.Job) []string {
	return r.reporting(func(n *api.NodeInfo) bool { return n.Hosts(attempt) })
}

// NodesOf returns the nodes that may have guests of a cluster, and those of the attempt that has it. A name may
// occur more than once.
func (r *Registry) NodesOf(c store.Cluster) []string {
	attempt, runs := c.Job.API(), c.Job.Runs()
	own := func(g *api.GuestStatus) bool { return g.GetCluster() == c.Name }
	names := r.reporting(func(n *api.NodeInfo) bool {
		return runs && n.Hosts(attempt) || slices.ContainsFunc(n.GetGuests(), own)
	})
	if runs && c.Job.Node != "" {
		names = append(names, c.Job.Node)
	}
	if life.MayHaveGuests(c) {
		names = append(names, c.AssignedNodes()...)
	}
	return names
}

// AwaitNamed is Await, but it reads and returns only the named nodes.
func (r *Registry) AwaitNamed(ctx context.Context, names []string) (infos []*api.NodeInfo, err error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	err = wait.Until(ctx, Pause, func() (_ bool, err error) {
		infos, err = r.cfg.Store.NodesNamed(ctx, names)
		missing := len(infos) < len(names) || slices.ContainsFunc(infos, func(n *api.NodeInfo) bool { return !n.GetAlive() })
		return !missing || time.Since(r.begun) > r.cfg.LeaseTTL, err
	})
	return infos, err
}

// InventoryOf is Inventory for the named nodes.
func (r *Registry) InventoryOf(ctx context.Context, names []string) (Nodes, error) {
	infos, err := r.AwaitNamed(ctx, names)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	return r.query(ctx, infos)
}

// InventoryFor returns the inventory for a start or restart of a cluster, which includes the wanted nodes. It has
// all nodes, unless the cluster belongs to a job.
func (r *Registry) InventoryFor(ctx context.Context, cluster string, wanted []string) (Nodes, error) {
	if !store.IsJobCluster(cluster) {
		return r.Inventory(ctx)
	}
	c, err := r.cfg.Store.Cluster(ctx, cluster)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return r.Inventory(ctx)
	case err != nil:
		return nil, err
	case !c.Job.Runs() && len(wanted) == 0: // a dry run, which may use any node
		return r.Inventory(ctx)
	case c.Replaced != fencing.Off: // the record has lost the nodes of guests that may not be fenced yet
		return r.Inventory(ctx)
	}
	return r.InventoryOf(ctx, append(r.NodesOf(c), wanted...))
}
