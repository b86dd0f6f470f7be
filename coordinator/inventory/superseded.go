package inventory

import (
	"context"
	"errors"
	"slices"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// IsSuperseded reports whether a guest belongs to an earlier incarnation of its cluster. It
// returns false if the incarnation of the guest or of the cluster is unknown.
func IsSuperseded(c store.Cluster, g *api.GuestStatus) bool {
	return g.GetCluster() == c.Name && g.GetEpoch() != 0 && g.GetEpoch() < c.Since
}

// addSuperseded adds the clusters to a reply of which the node still has guests of an earlier incarnation,
// for example because it was cut off while they were restarted elsewhere. The reply withholds the lease
// from these guests, and orders the agent to end them.
//
// There is no such order while a cluster is being started or restarted, because that operation itself
// ends the old guests when it is time.
func (r *Registry) addSuperseded(ctx context.Context, info *api.NodeInfo, reply *api.RegisterReply) error {
	seen := map[string]bool{}
	for _, g := range info.GetGuests() {
		name := g.GetCluster()
		if seen[name] {
			continue
		}
		seen[name] = true
		c, err := r.cfg.Store.PooledOutline(ctx, name)
		if errors.Is(err, store.ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(info.GetGuests(), func(g *api.GuestStatus) bool { return IsSuperseded(c, g) }) {
			continue
		}
		old := &api.SupersededIncarnation{Fence: r.cfg.Term.Fence().API(), Cluster: name, BeforeEpoch: c.Since}
		reply.Withheld = append(reply.Withheld, old)
		if life.Of(c) != life.Starting {
			r.cfg.Logger.Warn("node has guests of an earlier incarnation of a cluster; ordering it to end them",
				"node", info.GetName(), "cluster", name, "epoch", c.Since)
			reply.Superseded = append(reply.Superseded, old)
		}
	}
	return nil
}

// Leftovers returns the guests of earlier incarnations of a cluster, as their nodes last
// reported them. live holds the nodes that have just answered a query, by name. The state of
// a guest is unknown if its node has not answered and has lost its lease.
func Leftovers(c store.Cluster, infos []*api.NodeInfo, live map[string]*api.NodeInfo) []*api.GuestStatus {
	if life.Of(c) == life.Starting {
		return nil // the operation is about to end them
	}
	var out []*api.GuestStatus
	for _, info := range infos {
		latest, answered := live[info.GetName()]
		if !answered {
			latest = info
		}
		for _, g := range latest.GetGuests() {
			if !IsSuperseded(c, g) {
				continue
			}
			if !answered && !info.GetAlive() {
				g.State = api.GuestState_GUEST_STATE_UNKNOWN
				g.Reason = "node " + info.GetName() + " " + (&Node{Info: info}).Silence()
			}
			out = append(out, g)
		}
	}
	return out
}
