package status

import (
	"errors"
	"slices"

	"fermata/coordinator/inventory"
	"fermata/coordinator/recovery"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Standing is how a cluster does. The page and the metrics show it, so they agree with each other, and with the command
// line, which gets State and Reason from the same code.
type Standing struct {
	State  api.ClusterState
	Reason string

	Finished bool // all its guests have powered off
	// AtWork says that it should run, has not finished, and does not wait for the next attempt of its job.
	AtWork bool
	// Failure is the phase of its recovery, if it is at work. Without a policy for recovery, a failure is ignored.
	Failure store.RecoveryPhase
}

// Stuck reports whether the cluster needs an operator although there is nothing to recover from: guests do not go on,
// as on a full disk, or a stop has left some behind.
func (s Standing) Stuck() bool {
	return s.Failure == store.Healthy &&
		(s.AtWork && s.State == api.ClusterState_CLUSTER_STATE_DEGRADED || s.State == api.ClusterState_CLUSTER_STATE_BROKEN)
}

var errLost = errors.New("the node is lost")

// Standing returns that of a cluster.
func (h Heard) Standing(c store.Cluster) (s Standing) {
	var its []*api.NodeInfo
	for _, name := range c.AssignedNodes() {
		if info := h.last[name]; info != nil {
			its = append(its, info)
		}
	}
	s.State, s.Reason = h.State(c)
	s.Finished = Finished(c, its)
	s.AtWork = c.ShouldRun() && !s.Finished && (!store.IsJobCluster(c.Name) || c.Job.Runs())
	switch {
	case !s.AtWork:
	case c.Recovery.Phase != store.Healthy:
		s.Failure = c.Recovery.Phase
	case c.State == api.ClusterState_CLUSTER_STATE_STARTING, c.State == api.ClusterState_CLUSTER_STATE_STOPPING:
	default:
		f, sure := recovery.Observe(c, inventory.Registered(its), h.lost)
		if f.Causes != 0 || !sure && slices.ContainsFunc(h.Guests(c), absent) {
			s.Failure = store.Ignored
		}
	}
	return s
}

func absent(g *api.GuestStatus) bool { return g.GetState() == api.GuestState_GUEST_STATE_ABSENT }

func (h Heard) lost(node string) error {
	if h.alive[node] == nil {
		return errLost
	}
	return nil
}
