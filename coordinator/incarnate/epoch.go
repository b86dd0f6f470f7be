package incarnate

import (
	"context"
	"fmt"

	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
)

// Incarnation returns the incarnation of a cluster that began in epoch.
func (l *Leader) Incarnation(cluster string, epoch uint64) deploy.Incarnation {
	return deploy.Incarnation{Cluster: cluster, Epoch: epoch, Fence: l.Term.Fence().API()}
}

// unusedEpoch returns an epoch that is not in use in the repository or by any guest or tier in the
// inventory (nil: none). The store may have used it already.
func (l *Leader) unusedEpoch(ctx context.Context, cluster string, seen inventory.Nodes) (uint64, error) {
	last, err := l.Archive.LastEpoch(ctx, cluster)
	if err != nil {
		return 0, err
	}
	for _, g := range seen.Guests(cluster) {
		last = max(last, g.GetEpoch())
	}
	last = max(last, newestPart(cluster, seen))
	if err := store.CheckEpoch(cluster, last); err != nil {
		return 0, fmt.Errorf("choose an epoch for cluster %s: %w", cluster, err)
	}
	return last + 1, nil
}

// newestPart returns the highest epoch of a cluster of which a tier holds a part.
func newestPart(cluster string, seen inventory.Nodes) (epoch uint64) {
	for _, v := range seen {
		epoch = max(epoch, v.Info.GetTier().GetNewest()[cluster])
	}
	return epoch
}

// NextEpoch returns an epoch that was never used by the store, the repository or any guest
// in the inventory. Asking the store alone is not enough: a store that was lost and created
// again must not use an epoch twice.
func (l *Leader) NextEpoch(ctx context.Context, cluster string, seen inventory.Nodes) (uint64, error) {
	unused, err := l.unusedEpoch(ctx, cluster, seen)
	if err != nil {
		return 0, err
	}
	if held := newestPart(cluster, seen); held > 0 {
		if c, err := l.Store.Cluster(ctx, cluster); err == nil {
			l.History.RecordForgotten(cluster, c.Epoch, held)
		}
	}
	var epoch uint64
	err = l.Term.Surely(ctx, func(ctx context.Context) (err error) {
		epoch, err = l.Store.NextEpoch(ctx, l.Term.Fence(), cluster, unused)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("choose an epoch for cluster %s: %w", cluster, err)
	}
	return epoch, nil
}
