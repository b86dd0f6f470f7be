package model

import (
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/api"
)

// SameRun reports whether two states of a cluster show the same incarnation.
func SameRun(a, b *api.Cluster) bool {
	return a.GetName() == b.GetName() && a.GetState() == b.GetState() && slices.EqualFunc(a.GetGuests(), b.GetGuests(),
		func(a, b *api.GuestStatus) bool { return a.GetEpoch() == b.GetEpoch() })
}

// RecoversItself reports whether the recovery of a cluster is automatic.
func RecoversItself(c *api.Cluster) bool { return c.GetRecovery().GetPolicy().GetMode() == "auto" }

// WillReturn reports whether a cluster that is down comes back without an operator.
func WillReturn(c *api.Cluster) bool {
	phase := c.GetRecovery().GetPhase()
	return RecoversItself(c) && c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_RUNNING &&
		phase != "abandoned" && phase != "asked"
}

// IsDown reports whether a cluster has lost guests, or has none.
func IsDown(c *api.Cluster) bool {
	switch c.GetState() {
	case api.ClusterState_CLUSTER_STATE_STOPPED, api.ClusterState_CLUSTER_STATE_BROKEN,
		api.ClusterState_CLUSTER_STATE_ENDED:
		return true
	case api.ClusterState_CLUSTER_STATE_DEGRADED:
		return slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool {
			return g.GetState() == api.GuestState_GUEST_STATE_DEAD || g.GetState() == api.GuestState_GUEST_STATE_ABSENT
		})
	}
	return false
}

// AwaitsCheckpoint reports whether a cluster is degraded until its next checkpoint, because a guest that has been reset
// has not finished its hook.
func AwaitsCheckpoint(c *api.Cluster) bool {
	return !IsDown(c) && slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool {
		return g.GetResets() != nil && strings.HasPrefix(g.GetReason(), "hook after: ")
	})
}

// Describe returns the state of a cluster for the log. c is nil if it is deleted.
func Describe(c *api.Cluster) string {
	if c == nil {
		return "the cluster is deleted"
	}
	text := fmt.Sprintf("cluster %s is %s %s", c.GetName(), c.GetState(), c.GetReason())
	for _, g := range slices.Concat(c.GetGuests(), c.GetLeftovers()) {
		text += fmt.Sprintf("; %s on %s is %s %s", g.GetName(), g.GetNode(), g.GetState(), g.GetReason())
	}
	return text + "; recovery: " + c.GetRecovery().GetPhase() + " " + c.GetRecovery().GetReason()
}
