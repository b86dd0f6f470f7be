package status

import (
	"fmt"
	"strings"

	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// recorded returns the state of a cluster and its reason, as far as they follow from its record.
func recorded(c store.Cluster) (_ api.ClusterState, reason string) {
	if !c.Waits() || !c.AtRest() {
		return c.State, c.Reason
	}
	texts := []string{fmt.Sprintf("saved as %s, because node %s was drained", waitsWith(c), c.Waiting.Node)}
	if _, transient := c.Tier.Find(c.Waiting.Checkpoint); transient {
		texts = append(texts, "not durable: that checkpoint is only in the tiers")
	}
	if c.Waiting.Reason != "" {
		texts = append(texts, c.Waiting.Reason)
	}
	if c.State == api.ClusterState_CLUSTER_STATE_BROKEN {
		texts = append(texts, "guests may remain: "+c.Reason)
	}
	return api.ClusterState_CLUSTER_STATE_WAITING, strings.Join(texts, "; ")
}

// waitsWith returns api.Cluster.WaitsWith.
func waitsWith(c store.Cluster) string {
	if !c.Waits() {
		return ""
	}
	return record.ID(c.Name, c.Waiting.Checkpoint)
}
