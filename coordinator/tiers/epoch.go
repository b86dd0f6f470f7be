package tiers

import (
	"context"
	"errors"
	"sync"
	"time"

	"fermata/coordinator/nodeconn"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// askBudget is how long a round waits to learn the epoch of a node.
const askBudget = 5 * time.Second

// CatchUp raises the epoch of a cluster above the rounds that its members have seen. Transient rounds leave no trace in
// the repository, so only the nodes know of those that a store has forgotten when it was restored from a snapshot. That
// ends the term, so each leader asks only until all members have answered once.
func (t *Tiers) CatchUp(ctx context.Context, c store.Cluster, members []*api.NodeInfo) error {
	if _, done := t.caughtUp.Load(c.Name); done {
		return nil
	}
	infos, errs := make([]*api.NodeInfo, len(members)), make([]error, len(members))
	var calls sync.WaitGroup
	for i, n := range members {
		if n.GetAlive() {
			calls.Go(func() { infos[i], errs[i] = t.describe(ctx, n, c.Name) })
		}
	}
	calls.Wait()
	var newest, held uint64
	for _, info := range infos {
		held = max(held, info.GetTier().GetNewest()[c.Name])
		newest = max(newest, info.GetNewestRound(), held) // older agents report only their parts
	}
	t.History.RecordForgotten(c.Name, c.Epoch, held)
	if newest > c.Epoch {
		t.Logger.Warn("nodes have seen rounds that the store has forgotten", "cluster", c.Name, "epoch", newest)
		err := t.Term.Surely(ctx, func(ctx context.Context) error {
			_, err := t.Store.NextEpoch(ctx, t.Term.Fence(), c.Name, newest)
			return err
		})
		if err != nil {
			return err
		}
	}
	if errors.Join(errs...) == nil { // otherwise the round finds out what is wrong with the node
		t.caughtUp.Store(c.Name, true)
	}
	return nil
}

func (t *Tiers) describe(ctx context.Context, n *api.NodeInfo, cluster string) (*api.NodeInfo, error) {
	conn, err := t.Conns.Conn(n.GetName(), n.GetAddress())
	if err != nil {
		return nil, err
	}
	return nodeconn.Once(ctx, askBudget, func(ctx context.Context) (*api.NodeInfo, error) {
		return api.NewNodeClient(conn).Describe(ctx, &api.DescribeRequest{RoundOf: cluster})
	})
}
