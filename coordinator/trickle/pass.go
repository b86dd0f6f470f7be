package trickle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/nodeconn"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

const (
	// portion is how much a node stores in one call. That much is done in vain if a checkpoint interrupts it.
	portion = 256 << 20

	// atOnce is how many nodes of a cluster store at the same time. Others use the file system, too.
	atOnce = 32

	// patience lets a node store a portion at 1 MB/s.
	patience = 5 * time.Minute

	// lookPatience lets a node protect a few TiB.
	lookPatience = 2 * time.Minute
)

// node is a node with guests of the cluster.
type node struct {
	info    *api.NodeInfo
	backlog uint64
	err     error
}

// furthestBehind returns the nodes that store next. The slowest node decides how long a checkpoint takes, so a byte is
// worth most on the one that has most left.
func furthestBehind(nodes []*node) []*node {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.backlog == 0 })
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(b.backlog, a.backlog) })
	return nodes[:min(len(nodes), atOnce)]
}

// pass has all nodes look for quiet memory, and store it until the next look is due.
func (t *trickle) pass(ctx context.Context, c store.Cluster, left uint32, until time.Time) error {
	infos, err := t.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return err
	}
	var nodes []*node
	for _, info := range infos {
		if info.GetAlive() && slices.Contains(info.GetFeatures(), api.FeatureTrickle) {
			nodes = append(nodes, &node{info: info})
		}
	}
	t.ask(ctx, nodes, lookPatience, func(ctx context.Context, client api.TrickleClient) (*api.Backlog, error) {
		return client.LookAhead(ctx, &api.LookAheadRequest{Cluster: t.cluster, LooksLeft: left})
	})
	if len(furthestBehind(nodes)) > 0 {
		err = t.store(ctx, c, nodes, until)
	}
	if i := slices.IndexFunc(nodes, func(n *node) bool { return n.err != nil }); i >= 0 {
		err = errors.Join(err, fmt.Errorf("node %s: %w", nodes[i].info.GetName(), nodes[i].err))
	}
	return err
}

func (t *trickle) store(ctx context.Context, c store.Cluster, nodes []*node, until time.Time) error {
	if err := t.Admit(ctx, t.cluster); err != nil {
		return err
	}
	if err := t.begin(ctx, c); err != nil {
		return err
	}
	req := &api.StoreAheadRequest{Cluster: t.cluster, Epoch: t.round.Epoch, MaxBytes: portion}
	for next := furthestBehind(nodes); len(next) > 0; next = furthestBehind(nodes) {
		t.ask(ctx, next, patience, func(ctx context.Context, client api.TrickleClient) (rest *api.Backlog, err error) {
			err = t.Rounds.WhileIdle(ctx, func(ctx context.Context) (err error) {
				rest, err = client.StoreAhead(ctx, req)
				return err
			})
			return rest, err
		})
		if !t.Clock.Now().Before(until) {
			break
		}
	}
	return nil
}

// ask calls nodes at the same time. One whose call fails has no backlog until the next look.
func (t *trickle) ask(ctx context.Context, nodes []*node, limit time.Duration,
	call func(context.Context, api.TrickleClient) (*api.Backlog, error),
) {
	var calls sync.WaitGroup
	for _, n := range nodes {
		calls.Go(func() {
			rest, err := nodeconn.Once(ctx, limit, func(ctx context.Context) (*api.Backlog, error) {
				conn, err := t.Conns.Conn(n.info.GetName(), n.info.GetAddress())
				if err != nil {
					return nil, err
				}
				return call(ctx, api.NewTrickleClient(conn))
			})
			n.backlog, n.err = rest.GetBytes(), err
		})
	}
	calls.Wait()
}
