package status

import (
	"context"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// poweredOff reports whether a guest has ended in good order.
func poweredOff(g *api.GuestStatus) bool {
	return g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF
}

// PoweredOff asks the nodes how many guests of a cluster have powered off. It returns 0 unless all others run.
func (r *Reader) PoweredOff(ctx context.Context, cluster string) (n int, err error) {
	c, err := r.Cluster(ctx, cluster)
	if err != nil || c.GetState() != api.ClusterState_CLUSTER_STATE_RUNNING {
		return 0, err
	}
	for _, g := range c.GetGuests() {
		if poweredOff(g) {
			n++
		}
	}
	return n, nil
}

// KnownOff is how many guests of a cluster have powered off according to the registrations of their nodes.
func KnownOff(c store.Cluster, nodes []*api.NodeInfo) (n int) {
	for _, info := range nodes {
		for _, g := range info.GetGuests() {
			if g.GetCluster() == c.Name && poweredOff(g) && !inventory.IsSuperseded(c, g) {
				n++
			}
		}
	}
	return n
}

// Finished reports whether a cluster was started, and all its guests have powered off since, according to the latest
// registrations of their nodes. These may be lost by now.
func Finished(c store.Cluster, nodes []*api.NodeInfo) bool {
	return life.Of(c).Up() && len(c.Assignments) > 0 &&
		KnownOff(c, nodes) == len(c.Assignments)
}

// AllOff reports whether all guests that a cluster has on a node have powered off, according to its registration.
func AllOff(c store.Cluster, node *api.NodeInfo) bool {
	return KnownOff(c, []*api.NodeInfo{node}) == len(c.GuestsOn(node.GetName()))
}
