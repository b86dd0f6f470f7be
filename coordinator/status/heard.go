package status

import (
	"maps"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// reportDelay is how old the contents of a heartbeat may be when it arrives.
const reportDelay = 5 * time.Second

// Heard tells the state of clusters from the latest heartbeats, without asking any node.
type Heard struct {
	alive, last map[string]*api.NodeInfo // last includes the lost nodes
	at          map[string]time.Time
}

// HeardOf indexes the reports of all nodes.
func HeardOf(reports []inventory.Report) Heard {
	n := len(reports)
	h := Heard{make(map[string]*api.NodeInfo, n), make(map[string]*api.NodeInfo, n), make(map[string]time.Time, n)}
	for _, r := range reports {
		name := r.Node.GetName()
		if h.last[name] = r.Node; !r.Lost {
			h.alive[name], h.at[name] = r.Node, r.Heard
		}
	}
	return h
}

// Guests returns the guests that have been placed, sorted by name. The caller must not change them.
func (h Heard) Guests(c store.Cluster) []*api.GuestStatus {
	guests := make([]*api.GuestStatus, 0, len(c.Assignments))
	for _, name := range slices.Sorted(maps.Keys(c.Assignments)) {
		g := guestStatus(c, &api.GuestSpec{Name: name}, h.alive, h.last)
		if life.Of(c).Up() && g.GetState() == api.GuestState_GUEST_STATE_ABSENT &&
			h.at[g.GetNode()].Before(c.Lineage.Begun.Add(reportDelay)) { // the heartbeat is older than the guest
			g = &api.GuestStatus{Name: name, Node: g.GetNode(), State: api.GuestState_GUEST_STATE_RUNNING}
		}
		guests = append(guests, g)
	}
	return guests
}

// State returns the state of a cluster and its reason, as in api.Cluster.
func (h Heard) State(c store.Cluster) (_ api.ClusterState, reason string) {
	if !life.Of(c).Up() {
		return recorded(c)
	}
	return condition(h.Guests(c), h.alive)
}
