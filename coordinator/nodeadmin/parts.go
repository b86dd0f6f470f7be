package nodeadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
)

// holdsParts reports whether a node has a copy of a part of a cluster's newest transient checkpoint.
func holdsParts(c store.Cluster, node string) bool {
	_, member := c.Tier.Partners[node]
	return len(c.Tier.All()) > 0 && (member || slices.Contains(slices.Collect(maps.Values(c.Tier.Partners)), node))
}

// handOn makes a cluster's newest checkpoint independent of a cordoned node. A new transient one avoids that node if
// there is another partner. Otherwise the newest is drained.
func (a Admin) handOn(ctx context.Context, c store.Cluster, node string, p operation.Progress) *api.DrainedCluster {
	p(&api.Event{Step: stepDrain, Node: node, Text: "handing on the parts of cluster " + c.Name})
	if life.Of(c).Up() {
		result, err := a.Operations.Checkpoint(ctx, &api.CheckpointRequest{Cluster: c.Name, Transient: true}, p)
		now, unread := a.Store.Outline(ctx, c.Name)
		if taken := result.GetCheckpoint(); err == nil && unread == nil && !holdsParts(now, node) {
			return &api.DrainedCluster{
				Name: c.Name, CheckpointId: taken.GetId(), NotDurable: taken.GetLevel() == api.LevelTransient,
			}
		}
	}
	return a.drainParts(ctx, c.Name, p)
}

func (a Admin) drainParts(ctx context.Context, cluster string, p operation.Progress) *api.DrainedCluster {
	stable, err := a.Operations.Tiers.Drain(ctx, cluster, "", p)
	if err != nil && !errors.Is(err, tiers.ErrNothing) {
		return drained(cluster, nil, fmt.Errorf("its newest checkpoint still has a part on the node: %w", err))
	}
	return drained(cluster, stable, nil)
}
