package nodeadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"fermata/coordinator/internal/copying"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// holdsParts reports whether a node has a copy of a part of a cluster's newest transient checkpoint.
func holdsParts(c store.Cluster, node string) bool {
	_, member := c.Tier.Partners[node]
	return len(c.Tier.All()) > 0 && (member || slices.Contains(slices.Collect(maps.Values(c.Tier.Partners)), node))
}

// handOn makes a cluster's newest checkpoint independent of a cordoned node. A new transient one avoids that node if
// other partners stay. Otherwise the newest is drained.
//
// begun is nil, or a round that may have chosen the node before its cordon. The result is nil if that leaves no part.
func (a Admin) handOn(
	ctx context.Context, c store.Cluster, begun *copying.Round, node string, p operation.Progress,
) *api.DrainedCluster {
	if name := c.Name; begun != nil {
		p(&api.Event{Step: stepDrain, Node: node, Text: "waiting for a transient checkpoint of cluster " + name})
		half, cancel := halfOf(ctx)
		defer cancel()
		if holdsParts(c, node) && begun.Settle(half) != nil {
			a.drainParts(ctx, name, p) // that keeps what the node has, but the verdict depends on the round
		}
		err := begun.Settle(ctx)
		if err == nil {
			c, err = a.Store.Cluster(ctx, name)
		}
		switch {
		case errors.Is(err, store.ErrNotFound), err == nil && !holdsParts(c, node):
			return nil
		case err != nil:
			return drained(name, nil, fmt.Errorf("its next checkpoint may have a part on the node: %w", err))
		}
	}
	p(&api.Event{Step: stepDrain, Node: node, Text: "handing on the parts of cluster " + c.Name})
	if life.Of(c).Up() && !errors.Is(a.Operations.TierObstacle(ctx, c), tiers.ErrNoPartner) {
		if entry := a.replaceParts(ctx, c.Name, node, p); entry != nil {
			return entry
		}
	}
	return a.drainParts(ctx, c.Name, p)
}

// replaceParts returns the entry of a transient checkpoint that avoids a node, or nil. The drain of another partner
// may be taking one. The tiers then get half of the time, and the rest is left for the repository.
func (a Admin) replaceParts(ctx context.Context, cluster, node string, p operation.Progress) *api.DrainedCluster {
	ladder, leave := a.Ladders.Join(cluster, time.Time{})
	defer leave()
	if !ladder.Shared.HandOn.TryLock() {
		p(&api.Event{Step: stepDrain, Node: node, Text: "the drain of another node is handing on cluster " + cluster})
		half, cancel := halfOf(ctx)
		defer cancel()
		ctx = half
		if wait.Until(ctx, lookEvery, func() (bool, error) { return ladder.Shared.HandOn.TryLock(), nil }) != nil {
			return nil
		}
	}
	defer ladder.Shared.HandOn.Unlock()
	if now, unread := a.Store.Outline(ctx, cluster); unread == nil && !holdsParts(now, node) {
		if newest, is := now.Tier.Newest(); is {
			return &api.DrainedCluster{Name: cluster, CheckpointId: record.ID(cluster, newest.Epoch), NotDurable: true}
		}
	}
	result, err := a.Operations.Checkpoint(ctx, &api.CheckpointRequest{Cluster: cluster, Transient: true}, p)
	now, unread := a.Store.Outline(ctx, cluster)
	if err != nil || unread != nil || holdsParts(now, node) {
		return nil
	}
	taken := result.GetCheckpoint()
	return &api.DrainedCluster{
		Name: cluster, CheckpointId: taken.GetId(), NotDurable: taken.GetLevel() == api.LevelTransient,
	}
}

// halfOf returns a context with half of the time that is left, if that is limited.
func halfOf(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, hurried := ctx.Deadline(); hurried {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithCancel(ctx)
}

func (a Admin) drainParts(ctx context.Context, cluster string, p operation.Progress) *api.DrainedCluster {
	stable, err := a.Operations.Tiers.Drain(ctx, cluster, "", p)
	if err != nil && !errors.Is(err, tiers.ErrNothing) {
		return drained(cluster, nil, fmt.Errorf("its newest checkpoint still has a part on the node: %w", err))
	}
	return drained(cluster, stable, nil)
}

// strandedWith returns a node that shares a part with this one, and is cordoned or lost. It is empty if there is none.
func (a Admin) strandedWith(c store.Cluster, node string) string {
	for _, member := range slices.Sorted(maps.Keys(c.Tier.Partners)) {
		other := c.Tier.Partners[member]
		if other == node {
			other = member
		} else if member != node {
			continue
		}
		if info, err := inventory.Lookup(a.Term.Context(), a.Store, other); err != nil || info.GetCordon() != "" ||
			!info.GetAlive() {
			return other
		}
	}
	return ""
}
