package wire

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/vmm/descriptor"
)

// Networks are those of a cluster while its guests are created.
type Networks struct {
	wire  *Wire
	space *kernelnet.Space // nil unless one has the transport kernel
}

// Close ends the making of cards. The guests keep their networks alive.
func (n Networks) Close() {
	if n.space != nil {
		_ = n.space.Close() // nothing was written through it
	}
}

// KernelCards returns the cards of guests whose networks have the transport kernel.
func KernelCards(guests ...*api.GuestSpec) (cards []*api.NICSpec) {
	for _, g := range guests {
		for _, n := range g.GetNics() {
			if n.GetKernel() {
				cards = append(cards, n)
			}
		}
	}
	return cards
}

// BuildNetworks builds the networks of a request that have the transport kernel. The caller must close the result.
//
// Preconditions: the cluster has the request's record, and its guests have the machines that they take over.
func (w *Wire) BuildNetworks(ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest) (Networks, error) {
	n, cards := Networks{wire: w}, KernelCards(req.GetGuests()...)
	if len(cards) == 0 {
		return n, nil
	}
	underlay, err := w.underlayFor(req)
	if err != nil {
		return n, err
	}
	if n.space, err = spaceOf(c); err != nil {
		return n, err
	}
	built := map[string]bool{}
	for _, card := range cards {
		if built[card.Network] {
			continue
		}
		built[card.Network] = true
		plan := kernelnet.Plan{
			Cluster: c.Name, Network: card.Network, Epoch: req.Epoch, Underlay: underlay, Peers: kernelPeers(req, card.Network),
		}
		if err := n.space.Build(ctx, plan); err != nil {
			n.Close()
			return Networks{}, err
		}
	}
	return n, nil
}

// spaceOf returns the namespace that the cluster's machines have their taps in, or else a new one.
func spaceOf(c *guest.Cluster) (*kernelnet.Space, error) {
	for _, g := range c.All() {
		if cards := KernelCards(g.Spec); g.Machine != nil && len(cards) > 0 {
			tap, err := tapOf(g, cards[0])
			if err != nil {
				continue // it has ended
			}
			space, err := kernelnet.SpaceOf(tap)
			return space, errors.Join(err, tap.Close())
		}
	}
	return kernelnet.NewSpace()
}

func tapOf(g *guest.Guest, card *api.NICSpec) (kernelnet.Tap, error) {
	return g.Machine.TAPFiles(card.Name)
}

func unplug(g *guest.Guest, card *api.NICSpec) error {
	tap, err := tapOf(g, card)
	if err != nil {
		return err
	}
	return errors.Join(tap.Unplug(), tap.Close())
}

func kernelPeers(req *api.CreateGuestsRequest, network string) (peers []kernelnet.Peer) {
	for _, p := range req.GetPeers() {
		address, _ := netip.ParseAddr(p.GetKernelAddress()) // Build refuses an invalid one
		peer := kernelnet.Peer{Node: p.GetNode(), Address: address}
		for _, card := range p.GetCards() {
			if card.GetNetwork() == network && len(card.GetMac()) == len(kernelnet.MAC{}) {
				peer.Cards = append(peer.Cards, kernelnet.MAC(card.GetMac()))
			}
		}
		if len(peer.Cards) > 0 {
			peers = append(peers, peer)
		}
	}
	return peers
}

// makeTap makes the tap of a card, and joins it to the data plane. The caller must close the result, also after an
// error.
func (n Networks) makeTap(g *guest.Guest, spec *api.NICSpec) (kernelnet.Tap, error) {
	if n.space == nil {
		return nil, fmt.Errorf("card %s: network %s was not built", spec.Name, spec.Network)
	}
	tap, err := n.space.NewTap(int(spec.Queues))
	if err != nil {
		return nil, fmt.Errorf("card %s: %w", spec.Name, err)
	}
	var copies kernelnet.Tap
	for _, queue := range tap {
		f, err := descriptor.CopyFile(queue)
		if err != nil {
			return tap, errors.Join(err, copies.Close())
		}
		copies = append(copies, f)
	}
	return tap, n.wire.joinTap(g, spec, copies)
}

// joinTap is JoinCard for a card with the transport kernel.
func (w *Wire) joinTap(g *guest.Guest, spec *api.NICSpec, tap kernelnet.Tap) error {
	cards := w.Host.Cluster(g.Cluster).Record().Cards
	peers := slices.DeleteFunc(slices.Collect(maps.Keys(cards)), func(node string) bool {
		return !slices.ContainsFunc(cards[node], func(c journal.Card) bool { return c.Network == spec.Network })
	})
	return w.join(g, spec, fabric.PortConfig{Kernel: &fabric.KernelCard{Tap: tap, Peers: peers}}, tap...)
}

// refillBudget bounds how long a release waits for Refill, without which it only has more to catch up.
const refillBudget = 2 * time.Second

// Refill lets the frames for a restored guest take the kernel's path before it runs.
func (w *Wire) Refill(ctx context.Context, g *guest.Guest) {
	if g.Origin != guest.Restored || len(KernelCards(g.Spec)) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refillBudget)
	defer cancel()
	if err := w.Plane.Refill(ctx, g.Cluster, g.Spec.Name); err != nil {
		w.Host.Log.Warn("cannot refill the taps of a guest", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
	}
}
