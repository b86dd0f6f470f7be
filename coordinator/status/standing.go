package status

import (
	"errors"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/recovery"
	"fermata/coordinator/spec"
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

	Schedule spec.Schedule   // zero if the specification cannot be read
	Tier     *api.TierStatus // nil if it does not use the tiers
}

// Unprotected returns why a cluster at work lacks transient checkpoints. It is no problem that they wait for the first
// stable one, however long that takes.
func (s Standing) Unprotected() string {
	if why := s.Tier.GetUnprotected(); s.AtWork && why != AwaitsBase {
		return why
	}
	return ""
}

// Stuck reports whether the cluster needs an operator although there is nothing to recover from: guests do not go on,
// as on a full disk, or a stop has left some behind.
func (s Standing) Stuck() bool {
	return s.Failure == store.Healthy &&
		(s.AtWork && s.State == api.ClusterState_CLUSTER_STATE_DEGRADED || s.State == api.ClusterState_CLUSTER_STATE_BROKEN)
}

var errLost = errors.New("the node is lost")

// Standing returns that of a cluster.
func (h Heard) Standing(c store.Cluster, plan Plan, now time.Time) (s Standing) {
	if plan.unreadable != nil {
		c = unreadable(c, plan.unreadable)
	}
	its := nodesOf(c, h.last)
	s.State, s.Reason = h.State(c)
	s.Finished, s.Schedule = Finished(c, its), plan.schedule
	s.AtWork = c.ShouldRun() && !s.Finished && (!store.IsJobCluster(c.Name) || c.Job.Runs())
	switch {
	case !s.AtWork:
	case c.Recovery.Phase != store.Healthy:
		s.Failure = c.Recovery.Phase
	case life.Of(c).Changing():
	default:
		f, sure := recovery.Observe(c, inventory.Registered(its), h.lost)
		if f.Causes != 0 || !sure && slices.ContainsFunc(h.Guests(c), absent) {
			s.Failure = store.Ignored
		}
	}
	lost := func(node string) bool { return h.last[node] != nil && h.alive[node] == nil }
	s.Tier = tierOf(c, plan.schedule, life.Of(c).Up() && !s.Finished, lost, now)
	return s
}

// unreadable returns how a cluster counts whose specification cannot be read: nobody can checkpoint or recover it.
func unreadable(c store.Cluster, why error) store.Cluster {
	c, _ = life.Apply(c, life.Unreadable{Cause: why}) // it fits every record
	return c
}

// nodesOf returns those of the known nodes to which a cluster has assigned guests.
func nodesOf(c store.Cluster, known map[string]*api.NodeInfo) (its []*api.NodeInfo) {
	for _, name := range c.AssignedNodes() {
		if info := known[name]; info != nil {
			its = append(its, info)
		}
	}
	return its
}

func absent(g *api.GuestStatus) bool { return g.GetState() == api.GuestState_GUEST_STATE_ABSENT }

func (h Heard) lost(node string) error {
	if h.alive[node] == nil {
		return errLost
	}
	return nil
}
