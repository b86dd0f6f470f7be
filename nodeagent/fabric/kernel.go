package fabric

import (
	"errors"
	"maps"
	"os"
	"slices"
	"sync"

	"fermata/internal/kernelnet"
)

// KernelCard replaces the socket pair of a NIC whose network has the transport kernel.
type KernelCard struct {
	Tap   []*os.File // its queues, in the namespace in which the network was built
	Peers []string   // the other nodes with NICs on the network

	hold, side *os.File // only in a handover
}

func (k *KernelCard) files() kernelnet.Files {
	return kernelnet.Files{Tap: k.Tap, Hold: k.hold, Side: k.side}
}

// handedCard returns the card of port.State.Taps.
func handedCard(taps []int, peers []string) *KernelCard {
	files := make([]*os.File, max(len(taps), 2))
	for i, fd := range taps {
		files[i] = os.NewFile(uintptr(fd), "tap")
	}
	return &KernelCard{hold: files[0], side: files[1], Tap: files[2:], Peers: peers}
}

// kernelSide is the part of a network that is in the kernel. The zero value is that of a network without one.
type kernelSide struct {
	mu       sync.Mutex
	network  *kernelnet.Network          // guarded by mu; nil until the first card
	cards    map[PortKey]*kernelnet.Card // guarded by mu
	traces   int                         // guarded by mu
	finished bool                        // guarded by mu; close was called
}

// attach attaches the card of a NIC, and takes ownership of its files if it succeeds.
func (k *kernelSide) attach(cfg PortConfig) (_ *kernelnet.Card, err error) {
	key := PortKey{Guest: cfg.Guest, NIC: cfg.NIC}
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case k.finished:
		return nil, ErrClosed
	case k.cards[key] != nil:
		return nil, ErrExists
	case k.network == nil:
		if k.network, err = kernelnet.Open(cfg.Kernel.Tap, cfg.Network, cfg.Kernel.Peers); err != nil {
			return nil, err
		}
		k.cards = map[PortKey]*kernelnet.Card{}
	}
	for _, other := range k.cards {
		if other.MAC() == kernelnet.MAC(cfg.MAC) {
			return nil, ErrExists
		}
	}
	card, err := k.network.Attach(kernelnet.MAC(cfg.MAC), cfg.Kernel.files())
	if err == nil {
		card.Trace(k.traces > 0)
		k.cards[key] = card
	}
	return card, err
}

// leave takes a card off the network for good. One that is only detached keeps its frames, for the next fabric.
func (k *kernelSide) leave(key PortKey) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	card := k.cards[key]
	if delete(k.cards, key); card == nil {
		return nil
	}
	return card.Leave()
}

// opened returns the network, or nil if no card was ever attached.
func (k *kernelSide) opened() *kernelnet.Network {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.network
}

// trace notes that a trace begins (1) or ends (-1).
func (k *kernelSide) trace(change int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.traces += change
	for _, card := range k.cards {
		card.Trace(k.traces > 0)
	}
}

// untraced returns how many packets of the present cards all traces have missed.
func (k *kernelSide) untraced() (packets uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, card := range k.cards {
		packets += card.Counts().Uncopied
	}
	return packets
}

// dropped returns the packets that a card's taps have dropped, or 0 if it has none or they have gone.
func (k *kernelSide) dropped(key PortKey) (packets uint64) {
	k.mu.Lock()
	card := k.cards[key]
	k.mu.Unlock()
	if card != nil {
		packets, _ = card.Dropped()
	}
	return packets
}

func (k *kernelSide) close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.finished, k.cards = true, nil; k.network == nil {
		return nil
	}
	return k.network.Close()
}

func (c *cluster) allNetworks() []*network {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.networks))
}

func (c *cluster) kernelOf(p *Port) *kernelSide {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &c.networks[p.Network()].kernel
}

// Refill prepares the gated NICs of a restored guest for its release; see Port.Refill.
func (f *Fabric) Refill(cluster, guest string) error {
	ports, err := f.portsOf(cluster, guest)
	for _, p := range ports {
		err = errors.Join(err, p.Refill(0))
	}
	return err
}

// HasKernelNetworks reports whether any cluster has a network with the transport kernel on this node.
func (f *Fabric) HasKernelNetworks() bool {
	f.mu.Lock()
	clusters := slices.Collect(maps.Values(f.clusters))
	f.mu.Unlock()
	return slices.ContainsFunc(clusters, func(c *cluster) bool {
		return slices.ContainsFunc(c.allNetworks(), func(n *network) bool { return n.kernel.opened() != nil })
	})
}
