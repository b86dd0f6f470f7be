package archive

import (
	"context"
	"errors"
	"fmt"

	"fermata/coordinator/record"
	"fermata/imageio/repository"
)

// Hold protects the packs of a checkpoint from being pruned until the restart into epoch,
// which is about to read them, has ended. A hold is necessary because pruning may run on
// any node without a coordinator.
//
// On error the checkpoint has just been deleted. If the repository cannot record the hold,
// because it is full or read-only, the restart continues without it.
func (a *Archive) Hold(ctx context.Context, cluster string, checkpoint, epoch uint64) error {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	m, err := a.storage(ctx).Manifest(ctx, cluster, checkpoint)
	if err == nil {
		err = a.storage(ctx).Hold(ctx, m, epoch)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, repository.ErrNotFound):
		return fmt.Errorf("checkpoint %s: %w", record.ID(cluster, checkpoint), err)
	}
	a.log.Warn("restarting without a hold on the checkpoint; do not prune the repository until the restart has ended",
		"cluster", cluster, "checkpoint", record.ID(cluster, checkpoint), "error", err)
	return nil
}

// LetGo releases the hold. If that fails, the next deletion of a checkpoint removes it.
func (a *Archive) LetGo(ctx context.Context, cluster string, epoch uint64) {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	if err := a.storage(ctx).Release(ctx, cluster, epoch); err != nil {
		a.log.Warn("cannot release the hold of a restart on its checkpoint", "cluster", cluster, "epoch", epoch, "error", err)
	}
}
