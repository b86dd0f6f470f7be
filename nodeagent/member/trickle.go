package member

import (
	"context"

	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
)

// LookAhead returns how many bytes of a cluster's memory are worth storing; see capture.Lookout.Look. It finds none
// during a long round.
func (n *Node) LookAhead(ctx context.Context, c *guest.Cluster, left uint32) (backlog int64, err error) {
	r, ok := c.Rounds().(*Rounds)
	if !ok {
		return 0, nil
	}
	var all []pages.Watched
	for _, g := range c.Guests() {
		all = append(all, pages.Watched{Guest: g.Pages(), Hidden: func() capture.Hidden {
			hidden, _ := g.ExcludedMemory.Now()
			return hidden
		}})
	}
	return r.trickle.Look(ctx, all, left)
}

// StoreAhead stores up to most bytes of what LookAhead has found, in packs of a round that is never committed.
func (n *Node) StoreAhead(ctx context.Context, c *guest.Cluster, epoch uint64, most int64) (backlog int64, err error) {
	r, ok := c.Rounds().(*Rounds)
	if !ok {
		return 0, nil
	}
	repo, err := n.Storage.Within(ctx)
	if err != nil {
		return 0, err
	}
	to := repository.WriterConfig{Cluster: c.Name, Epoch: epoch, Node: n.Host.Node}
	return r.trickle.Store(ctx, repo, to, most, n.Pacer.Spare)
}
