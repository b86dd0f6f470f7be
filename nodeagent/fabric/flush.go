package fabric

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/nodeagent/fabric/link"
)

// flush closes the channels of a cut on the networks with the transport kernel. Their frames have no colour, and
// markers may overtake them. So a node sends counts before its markers, waits for as many frames as its peers have
// counted, and then says that it is ready. No guest may send again before all its node's peers have said so.
type flush struct {
	cancel  context.CancelFunc
	done    chan struct{}
	missing uint64 // set before done is closed
	err     error  // likewise
}

// peerFlush is what a peer has said about its newest cut. That may be one that this node has not begun.
type peerFlush struct {
	epoch uint64
	sent  map[uint64]uint64 // frames, by the ID of their network
	ready bool
}

// TakeCount implements link.Flusher.
func (c *cluster) TakeCount(from *link.Receiver, epoch, network, frames uint64) {
	known := c.networkByID(network) != nil
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.flushes[from.Node].epoch != epoch {
		c.flushes[from.Node] = peerFlush{epoch: epoch, sent: map[uint64]uint64{}}
	}
	if known {
		c.flushes[from.Node].sent[network] = frames
	}
}

// TakeReady implements link.Flusher.
func (c *cluster) TakeReady(from *link.Receiver, epoch uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if said := c.flushes[from.Node]; said.epoch == epoch {
		said.ready = true
		c.flushes[from.Node] = said
		c.changed.Raise()
	}
}

// beginFlush sends the counts of a cut, and does the rest while the agent saves the guests.
//
// Preconditions: mu is held. All guests have passed the cut, and its markers follow.
func (c *cluster) beginFlush(ct *nodeCut) {
	var networks []*network
	peers := map[string]*link.Sender{}
	for _, n := range c.networks {
		kernel := n.kernel.opened()
		if kernel == nil {
			continue
		}
		networks = append(networks, n)
		for _, node := range kernel.Peers() {
			if l := c.links[node]; l != nil {
				peers[node] = l
				l.SendCount(ct.epoch, n.id, kernel.Sent(node))
			}
		}
	}
	if len(networks) == 0 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	f := &flush{cancel: cancel, done: make(chan struct{})}
	ct.flush = f
	c.handlers.Go(func() {
		defer close(f.done)
		defer cancel()
		if f.missing, f.err = c.flushAll(ctx, ct.epoch, networks); f.err == nil {
			for _, l := range peers {
				l.SendReady(ct.epoch)
			}
		}
	})
}

// abandon ends the flush of a cut, if there are both.
//
// Preconditions: cluster.mu is held.
func (ct *nodeCut) abandon() {
	if ct != nil && ct.flush != nil {
		ct.flush.cancel()
	}
}

func (c *cluster) flushAll(ctx context.Context, epoch uint64, networks []*network) (uint64, error) {
	if err := c.waitMarkers(ctx, epoch); err != nil {
		return 0, err
	}
	var missing atomic.Uint64
	var arrivals, ports errgroup.Group
	for _, n := range networks {
		arrivals.Go(func() error {
			frames, err := n.kernel.opened().Flush(ctx, c.countsFor(epoch, n))
			missing.Add(frames)
			return err
		})
	}
	if err := arrivals.Wait(); err != nil {
		return 0, err
	}
	for _, p := range c.allPorts() {
		ports.Go(func() error {
			lost, err := p.Seal(ctx, epoch)
			if missing.Add(lost); err == nil {
				err = p.Refill(epoch)
			}
			if err != nil {
				return fmt.Errorf("nic %s: %w", p.Key(), err)
			}
			return nil
		})
	}
	err := ports.Wait()
	return missing.Load(), err
}

// countsFor returns what the peers have sent on a network, by node. One whose guests have all powered off may not say.
func (c *cluster) countsFor(epoch uint64, n *network) map[string]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	sent := map[string]uint64{}
	for node, said := range c.flushes {
		if frames, has := said.sent[n.id]; has && said.epoch == epoch {
			sent[node] = frames
		}
	}
	return sent
}

// AwaitFlush must come between WaitMarkers and ChannelState if this node has NICs with the transport kernel. When it
// has returned, their records are complete on all nodes, so this node's guests may run. missing is the number of frames
// for them that have not arrived since the last cut.
//
// Preconditions: the guests of all nodes stay stopped from their points until then.
func (f *Fabric) AwaitFlush(ctx context.Context, cluster string, epoch uint64) (missing uint64, err error) {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		missing, err = c.awaitFlush(ctx, epoch)
	}
	return missing, cutError("flush the kernel's networks", cluster, epoch, err)
}

func (c *cluster) awaitFlush(ctx context.Context, epoch uint64) (uint64, error) {
	f, err := c.flushOf(epoch)
	if f == nil {
		return 0, err
	}
	select {
	case <-f.done:
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	for f.err == nil {
		unready, changed, err := c.unreadyPeers(epoch)
		if err != nil || len(unready) == 0 {
			return f.missing, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, fmt.Errorf("no word from %s: %w", strings.Join(unready, ", "), context.Cause(ctx))
		}
	}
	return 0, f.err
}

func (c *cluster) flushOf(epoch uint64) (*flush, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch ct, err := c.cutLocked(epoch); {
	case err != nil:
		return nil, err
	case !ct.marked:
		return nil, fmt.Errorf("this node has not sent its markers: %w", ErrChannelsOpen)
	default:
		return ct.flush, nil
	}
}

// unreadyPeers returns those that have sent a count and are not ready, and a channel that is closed when that may have
// changed.
//
// Preconditions: all markers have arrived.
func (c *cluster) unreadyPeers(epoch uint64) (nodes []string, changed <-chan struct{}, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := c.cutLocked(epoch); err != nil {
		return nil, nil, err
	}
	for node, said := range c.flushes {
		if said.epoch > epoch {
			return nil, nil, fmt.Errorf("member %s has reached epoch %d: %w", node, said.epoch, ErrStale)
		} else if said.epoch == epoch && !said.ready {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes, c.changed.Wait(), nil
}

// check returns an error unless the flush, which may be nil, has completed this node's records.
func (f *flush) check() error {
	if f == nil {
		return nil
	}
	select {
	case <-f.done:
		return f.err
	default:
		return fmt.Errorf("frames are still in the kernel: %w", ErrChannelsOpen)
	}
}
