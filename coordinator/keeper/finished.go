package keeper

import (
	"context"

	"fermata/coordinator/status"
	"fermata/coordinator/store"
)

// finished reports whether all guests of a cluster have powered off. Nothing is left to save then.
func (k *Keeper) finished(c store.Cluster) bool {
	return status.Finished(c, k.Nodes.Reported(c.AssignedNodes()))
}

// forgive forgets the failures of a cluster that has finished. Its last guest may have ended during a checkpoint.
func (k *Keeper) forgive(ctx context.Context, c store.Cluster) error {
	if c.Checkpoints.Failures == 0 && c.Tier.Unprotected == "" {
		return nil
	}
	return k.update(ctx, c.Name, func(now *store.Cluster) error {
		if now.Since == c.Since {
			now.Checkpoints, now.Tier.Unprotected = now.Checkpoints.Forgiven(), ""
		}
		return nil
	})
}
