package inventory

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Nodes holds the nodes' descriptions of themselves at one moment, sorted by name.
type Nodes []*Node

// Node is one node in an inventory.
type Node struct {
	Info *api.NodeInfo // current if the node answered, else as registered
	// Alive reports whether the node holds its lease. Answered reports whether it has
	// answered the query of this inventory.
	Alive, Answered bool
}

// Place returns the addresses of the node.
func (v *Node) Place() deploy.Node { return deploy.NodeOf(v.Info) }

// Silence describes, for messages, that the node does not answer and since when.
func (v *Node) Silence() string {
	if v.Alive {
		return "does not answer"
	}
	recorded := time.Unix(0, v.Info.GetLastSeenUnixNs()).UTC().Format(time.RFC3339) // it may have run on for a while
	return "has not been heard from since its lease expired (last recorded at " + recorded + ")"
}

// Registered returns the nodes as they registered, without querying them.
func Registered(infos []*api.NodeInfo) Nodes {
	nodes := make(Nodes, len(infos))
	for i, info := range infos {
		nodes[i] = &Node{Info: info, Alive: info.GetAlive()}
	}
	return nodes
}

// Inventory queries every live node for its current state. A node that does not answer is
// included as it registered.
func (r *Registry) Inventory(ctx context.Context) (Nodes, error) {
	infos, err := r.Await(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	return r.query(ctx, infos)
}

// query asks those of the nodes that are alive for their current state.
func (r *Registry) query(ctx context.Context, infos []*api.NodeInfo) (Nodes, error) {
	nodes := Registered(infos)
	var wg sync.WaitGroup
	for _, v := range nodes {
		if !v.Alive {
			continue
		}
		wg.Go(func() {
			info := v.Info
			fresh, err := r.cfg.Deployer.Status(ctx, v.Place())
			if err != nil {
				r.cfg.Logger.Warn("node does not answer", "node", info.GetName(), "error", err)
				return
			}
			// The registration has the addresses under which the node was just reached.
			fresh.Address, fresh.FabricAddress = info.GetAddress(), info.GetFabricAddress()
			fresh.LastSeenUnixNs, fresh.Alive, fresh.Cordon = info.GetLastSeenUnixNs(), true, info.GetCordon()
			v.Info, v.Answered = fresh, true
			if fresh.GetName() == info.GetName() {
				r.noteEndings(fresh)
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nodes, nil
}

// Pause is the interval between two looks at nodes that are awaited.
const Pause = 100 * time.Millisecond

// Await returns all nodes. After an outage of all coordinators, the nodes register within
// moments of each other, and a restart at that moment would crowd all guests onto the first
// node. While the term is younger than a lease, Await therefore waits for the named nodes.
// If names is nil, it waits for all nodes that registered in earlier terms, or for any node
// if there are none.
func (r *Registry) Await(ctx context.Context, names []string) ([]*api.NodeInfo, error) {
	var infos []*api.NodeInfo
	err := wait.Until(ctx, Pause, func() (_ bool, err error) {
		infos, err = r.cfg.Store.Nodes(ctx)
		missing := len(infos) == 0 || slices.ContainsFunc(infos, func(n *api.NodeInfo) bool {
			return !n.GetAlive() && (names == nil || slices.Contains(names, n.GetName()))
		})
		return !missing || time.Since(r.begun) > r.cfg.LeaseTTL, err
	})
	return infos, err
}

// Find returns the node with this name, or nil.
func (n Nodes) Find(name string) *Node {
	i, found := slices.BinarySearchFunc(n, name, func(v *Node, name string) int {
		return strings.Compare(v.Info.GetName(), name)
	})
	if !found {
		return nil
	}
	return n[i]
}

// Usable returns the nodes that answered.
func (n Nodes) Usable() []*Node {
	var out []*Node
	for _, v := range n {
		if v.Answered {
			out = append(out, v)
		}
	}
	return out
}

// Places returns the addresses of nodes, as a Deployer needs them.
func Places(views []*Node) []deploy.Node {
	nodes := make([]deploy.Node, 0, len(views))
	for _, v := range views {
		nodes = append(nodes, v.Place())
	}
	return nodes
}

// Named returns the nodes with these names, sorted by name. On error at least one is
// unknown.
func (n Nodes) Named(names []string) ([]*Node, error) {
	names = slices.Clone(names)
	slices.Sort(names)
	var views []*Node
	var errs []error
	for _, name := range slices.Compact(names) {
		v := n.Find(name)
		if v == nil {
			errs = append(errs, fault.New(fault.Unavailable, "node %s has never registered", name))
			continue
		}
		views = append(views, v)
	}
	return views, errors.Join(errs...)
}

// Guests returns the state of the cluster's guests on the nodes that answered.
func (n Nodes) Guests(cluster string) []*api.GuestStatus {
	var out []*api.GuestStatus
	for _, v := range n {
		if !v.Answered {
			continue
		}
		for _, g := range v.Info.GetGuests() {
			if g.GetCluster() == cluster {
				out = append(out, g)
			}
		}
	}
	return out
}
