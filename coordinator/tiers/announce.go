package tiers

import (
	"context"

	"fermata/coordinator/history"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Announce records an event for each checkpoint that the ledger of a cluster has dropped. If it fails, the keeper
// calls it again, so an event may be repeated.
func (t *Tiers) Announce(ctx context.Context, cluster string) error {
	end, err := t.turn(ctx, cluster, announcing)
	if err != nil {
		return err
	}
	defer end()
	c, err := t.Store.Outline(ctx, cluster)
	if err != nil || len(c.Tier.Dropped) == 0 {
		return err
	}
	for _, d := range c.Tier.Dropped {
		id := record.ID(cluster, d.Epoch)
		t.Logger.Warn("transient checkpoint dropped", "checkpoint", id, "reason", d.Why)
		t.History.Record(&api.HistoryEntry{Kind: history.CheckpointDropped, Cluster: cluster, Text: id + ": " + d.Why})
	}
	if err := t.History.Flush(ctx); err != nil {
		return err
	}
	return t.update(ctx, cluster, func(now *store.Cluster) error {
		now.Tier.Ledger = now.Tier.Announced(c.Tier.Dropped)
		return nil
	})
}
