package kernelnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"fermata/protocol/wait"
)

// Network is the data plane's view of a network that Space.Build has made.
//
// Concurrency: safe for use by several goroutines. Close must not overlap with Attach or Card.Leave.
type Network struct {
	space *Space
	maps  maps
	table *table
	tools *tools
	peers []string // sorted

	closing sync.RWMutex // keeps Close from taking the namespace's socket away from Card.Dropped
	closed  bool         // guarded by closing
}

// Open finds a network in the namespace of a tap. peers are the names of Plan.Peers.
func Open(tap Tap, name string, peers []string) (_ *Network, err error) {
	n := &Network{peers: slices.Sorted(slices.Values(peers))}
	if n.space, err = SpaceOf(tap); err != nil {
		return nil, err
	}
	if err := n.open(name); err != nil {
		return nil, errors.Join(fmt.Errorf("open network %s in the kernel: %w", name, err), n.maps.close(), n.space.Close())
	}
	return n, nil
}

func (n *Network) open(name string) error {
	tunnel, err := n.space.netlink.LinkByName(tunnelName(name))
	if err != nil {
		return err
	}
	if n.maps, err = findMaps(n.space.netlink, tunnel); err != nil {
		return err
	}
	if built := int(n.maps.slots.MaxEntries()) - 1 - maxCards; built != len(n.peers) {
		return fmt.Errorf("it has %d peers, not %d", built, len(n.peers))
	}
	if n.table, err = mapTable(n.maps.slots); err != nil {
		return err
	}
	n.tools, err = n.space.newTools()
	return err
}

// Close leaves the network as it is.
func (n *Network) Close() error {
	n.closing.Lock()
	defer n.closing.Unlock()
	n.closed = true
	return errors.Join(n.tools.close(), n.maps.close(), n.space.Close())
}

// Peers returns those that Open was given.
func (n *Network) Peers() []string { return slices.Clone(n.peers) }

func (n *Network) peer(node string) (slot, bool) {
	i, found := slices.BinarySearch(n.peers, node)
	return slot{n.table, uint32(1 + i)}, found
}

// Sent returns the number of frames that this incarnation has sent to a node. It is final while the guests are
// stopped, because their writes return only when the programs have run.
func (n *Network) Sent(node string) uint64 {
	if peer, found := n.peer(node); found {
		return uint64(peer.load(peerSent))
	}
	return 0
}

// QuietTime is how long Flush waits for missing frames while none arrives. The markers have crossed the wire by then,
// so it has to cover only the differences between its queues.
const QuietTime = 20 * time.Millisecond

// Flush waits until the frames that peers have sent have reached the gates, and returns how many have not since the
// last call. sent has the peers' results of Sent.
//
// A frame that was given up may have been only late, and would then make up for one that is in flight now. So as long
// as any is missing, each call waits for QuietTime.
func (n *Network) Flush(ctx context.Context, sent map[string]uint64) (missing uint64, err error) {
	want := map[slot]int64{}
	for node, frames := range sent {
		if peer, found := n.peer(node); found {
			want[peer] = int64(frames)
		}
	}
	var before int64
	var quiet time.Duration
	polled := time.Now()
	err = wait.Backoff(ctx, minPoll, maxPoll, func() (bool, error) {
		all, whole := int64(0), true
		for peer, frames := range want {
			got := peer.load(peerReceived)
			all, whole = all+got, whole && got == frames
		}
		// While this process had no processor, the kernel's threads may have had none either.
		quiet, polled = quiet+min(time.Since(polled), 2*maxPoll), time.Now()
		if all != before {
			before, quiet = all, 0
		}
		return whole || quiet >= QuietTime, nil
	})
	if err != nil {
		return 0, err
	}
	for peer, frames := range want {
		// More arrive than a peer has counted if it has abandoned the cut.
		if lacking := frames - peer.load(peerReceived); lacking >= 0 {
			missing += uint64(max(lacking-peer.load(peerForgiven), 0))
			peer.store(peerForgiven, lacking)
		}
	}
	return missing, nil
}
