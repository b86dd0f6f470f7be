package archive

import (
	"context"

	"fermata/imageio/catalog"
)

// Marks returns which checkpoints of a cluster are marked as bases, or as damaged.
func (a *Archive) Marks(ctx context.Context, cluster string) (catalog.Marks, error) {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	return a.storage(ctx).Marks(cluster)
}

// MarkBases keeps every prune from deleting these checkpoints of a cluster, and releases its others.
func (a *Archive) MarkBases(ctx context.Context, cluster string, epochs []uint64) error {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	return a.storage(ctx).MarkBases(cluster, epochs)
}
