package status

import (
	"maps"
	"slices"
	"time"

	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// reportDelay is how old the contents of a heartbeat may be when it arrives.
const reportDelay = 5 * time.Second

// Heard tells the state of clusters from the latest heartbeats, without asking any node.
type Heard struct {
	alive map[string]*api.NodeInfo
	at    map[string]time.Time
}

// HeardOf indexes the reports of all nodes.
func HeardOf(reports []inventory.Report) Heard {
	h := Heard{make(map[string]*api.NodeInfo, len(reports)), make(map[string]time.Time, len(reports))}
	for _, r := range reports {
		if !r.Lost {
			h.alive[r.Node.GetName()], h.at[r.Node.GetName()] = r.Node, r.Heard
		}
	}
	return h
}

// Guests returns the guests that have been placed, sorted by name. The caller must not change them.
func (h Heard) Guests(c store.Cluster) []*api.GuestStatus {
	guests := make([]*api.GuestStatus, 0, len(c.Assignments))
	for _, name := range slices.Sorted(maps.Keys(c.Assignments)) {
		g := guestStatus(c, &api.GuestSpec{Name: name}, h.alive)
		if c.State == api.ClusterState_CLUSTER_STATE_RUNNING && g.GetState() == api.GuestState_GUEST_STATE_ABSENT &&
			h.at[g.GetNode()].Before(c.Lineage.Begun.Add(reportDelay)) { // the heartbeat is older than the guest
			g = &api.GuestStatus{Name: name, Node: g.GetNode(), State: api.GuestState_GUEST_STATE_RUNNING}
		}
		guests = append(guests, g)
	}
	return guests
}

// State returns the state of a cluster and its reason, as in api.Cluster.
func (h Heard) State(c store.Cluster) (_ api.ClusterState, reason string) {
	if c.State != api.ClusterState_CLUSTER_STATE_RUNNING {
		return c.State, c.Reason
	}
	return condition(h.Guests(c), h.alive)
}
