package status

import (
	"fmt"
	"strings"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// recorded returns the state of a cluster and its reason, as far as they follow from its record.
func recorded(c store.Cluster) (_ api.ClusterState, reason string) {
	state, _ := life.Shown(c)
	if life.Of(c) != life.Waiting {
		return state, c.Reason
	}
	texts := []string{fmt.Sprintf("saved as %s, because node %s was drained", waitsWith(c), c.Waiting.Node)}
	if _, transient := c.Tier.Find(c.Waiting.Checkpoint); transient {
		texts = append(texts, "not durable: that checkpoint is only in the tiers")
	}
	if c.Waiting.Reason != "" {
		texts = append(texts, c.Waiting.Reason)
	}
	if life.HasRemains(c) {
		texts = append(texts, "guests may remain: "+c.Reason)
	}
	return state, strings.Join(texts, "; ")
}

// waitsWith returns api.Cluster.WaitsWith.
func waitsWith(c store.Cluster) string {
	if !c.Waits() {
		return ""
	}
	return record.ID(c.Name, c.Waiting.Checkpoint)
}
