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
	"fermata/protocol/tier"
)

// Empty leaves nothing of a cluster that has stopped in the tiers of the nodes that answer. It drains the newest
// checkpoint first, unless the work of the cluster's job is done, or its user may store no more.
func (t *Tiers) Empty(ctx context.Context, cluster string) error {
	c, err := t.Store.Cluster(ctx, cluster)
	if err != nil || len(c.Tier.Partners) == 0 {
		return err
	}
	if !c.Job.Void && fault.ClassOf(t.Admit(ctx, cluster)) != fault.NoSpace {
		_, err := t.Drain(ctx, cluster, history.Automatic, func(*api.Event) {})
		if err != nil && !errors.Is(err, ErrNothing) {
			return err
		}
	}
	end, err := t.turn(ctx, cluster, draining) // no drain commits after Empty has returned
	if err != nil {
		return err
	}
	defer end()
	holders, err := t.Store.NodesNamed(ctx, c.Holders())
	if err != nil {
		return err
	}
	var keep tier.Keep
	err = t.update(ctx, cluster, func(now *store.Cluster) error {
		if now.Since != c.Since || now.Tier.Closed != c.Tier.Closed || now.ShouldRun() || t.Term.Claimed(cluster) != "" {
			return fault.New(fault.Busy, "cluster %s is in use again", cluster)
		}
		now.Tier = store.Tier{Ledger: tier.Ledger{Closed: now.Epoch}, Cost: now.Tier.Cost}
		keep = now.Tier.Keep()
		return nil
	})
	if err != nil {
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
