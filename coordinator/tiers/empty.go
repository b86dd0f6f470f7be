package tiers

import (
	"context"
	"errors"
	"sync"

	"fermata/coordinator/history"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/tier"
)

// Empty leaves nothing of a cluster that has stopped in the tiers of the nodes that answer. It drains the newest
// checkpoint first, unless the work of the cluster's job is done. If the job's user may store no more, it drops the
// checkpoints: the next jobs need the memory of the nodes.
func (t *Tiers) Empty(ctx context.Context, cluster string) error {
	c, err := t.Store.Cluster(ctx, cluster)
	if err != nil || len(c.Tier.Partners) == 0 {
		return err
	}
	why := "its cluster has stopped"
	if !c.Job.Void {
		_, err := t.Drain(ctx, cluster, history.Automatic, func(*api.Event) {})
		switch {
		case err == nil, errors.Is(err, ErrNothing):
		case errors.Is(err, errQuota):
			why = text.OneLine(err)
		default:
			return err
		}
	}
	end, err := t.turn(ctx, cluster, draining) // no drain commits after Empty has returned
	if err != nil {
		return err
	}
	defer end()
	return t.leave(ctx, c, why, func(now *store.Cluster) error {
		switch {
		case len(now.Tier.Partners) == 0 && !now.ShouldRun():
			return errEmptied
		case now.Since != c.Since, now.Tier.Closed != c.Tier.Closed, now.ShouldRun(), t.Term.Claimed(cluster) != "":
			return fault.New(fault.Busy, "cluster %s is in use again", cluster)
		}
		return nil
	})
}

// Discard drops the transient checkpoints of a cluster that the caller has claimed, and is about to delete.
func (t *Tiers) Discard(ctx context.Context, c store.Cluster, why string) error {
	return t.leave(ctx, c, why, func(*store.Cluster) error { return nil })
}

// errEmptied says that somebody else has been faster.
var errEmptied = errors.New("the cluster has left the tiers already")

// leave drops what is left in the ledger, unless check refuses that, and has the nodes free it.
func (t *Tiers) leave(ctx context.Context, c store.Cluster, why string, check func(*store.Cluster) error) error {
	cluster := c.Name
	holders, err := t.Store.NodesNamed(ctx, c.Holders())
	if err != nil {
		return err
	}
	var keep tier.Keep
	err = t.update(ctx, cluster, func(now *store.Cluster) error {
		if err := check(now); err != nil {
			return err
		}
		if now.Job.Void { // the job wants none of its checkpoints any more
			now.Tier.Kept, now.Tier.Draining = nil, tier.Checkpoint{}
		}
		now.Tier = store.Tier{Ledger: now.Tier.Emptied(now.Epoch, store.ClipReason(why)), Cost: now.Tier.Cost}
		keep = now.Tier.Keep()
		return nil
	})
	if errors.Is(err, errEmptied) || errors.Is(err, store.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	t.caughtUp.Delete(cluster)
	if err := t.Announce(ctx, cluster); err != nil {
		return err
	}
	var calls sync.WaitGroup
	for _, n := range holders {
		if client, err := t.client(holderOf(n)); err == nil && n.GetAlive() {
			calls.Go(func() { // a node that misses this call is told with its next heartbeat
				_, _ = nodeconn.Once(ctx, silence, func(ctx context.Context) (*api.TrimTierReply, error) {
					return client.TrimTier(ctx, api.TierKeepOf(cluster, keep))
				})
			})
		}
	}
	calls.Wait()
	return nil
}
