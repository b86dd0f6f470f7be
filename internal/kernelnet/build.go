package kernelnet

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
	"fermata/protocol/wait"
)

// Plan describes one incarnation of a network on one node.
type Plan struct {
	Cluster, Network string
	Epoch            uint64 // in which the incarnation begins
	Underlay         Underlay
	Peers            []Peer // those with cards on the network
}

// Peer is another node.
type Peer struct {
	Node    string
	Address netip.Addr // of its Underlay
	Cards   []MAC
}

// VNI identifies the incarnation on the wire, so the frames of an earlier one find no device. A node refuses a network
// whose number another of its networks has, which has a chance of 1 in 16 million for each.
func (p Plan) VNI() int {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d", p.Cluster, p.Network, p.Epoch))
	return int(binary.BigEndian.Uint32(sum[:]) >> 8)
}

func tunnelName(network string) string {
	sum := sha256.Sum256([]byte(network))
	return fmt.Sprintf("vx%x", sum[:6])
}

// Build makes a network in place of its earlier incarnation. It does nothing if the namespace has this one. The
// underlay must be in the caller's namespace.
func (s *Space) Build(ctx context.Context, plan Plan) error {
	if err := s.build(ctx, plan); err != nil {
		return fmt.Errorf("build network %s in the kernel: %w", plan.Network, err)
	}
	return nil
}

func (s *Space) build(ctx context.Context, plan Plan) error {
	name, incarnation := tunnelName(plan.Network), fmt.Sprintf("fermata: network %s, epoch %d", plan.Network, plan.Epoch)
	switch old, err := s.netlink.LinkByName(name); {
	case errors.As(err, new(netlink.LinkNotFoundError)):
	case err != nil:
		return err
	case old.Attrs().Alias == incarnation:
		return nil
	default:
		if err := s.netlink.LinkDel(old); err != nil {
			return fmt.Errorf("remove its earlier incarnation: %w", err)
		}
	}
	if err := s.addTunnel(ctx, name, plan); err != nil {
		return fmt.Errorf("make a VXLAN device with the VNI %d: %w", plan.VNI(), err)
	}
	tunnel, err := s.netlink.LinkByName(name)
	if err != nil {
		return err
	}
	if err := s.addRoutes(tunnel, plan.Peers); err != nil {
		return err
	}
	if len(plan.Peers) > 0 { // or else the device only holds the maps, and opens no port
		if err := plan.Underlay.Guard(); err != nil {
			return err
		}
		if err := s.netlink.LinkSetUp(tunnel); err != nil {
			return fmt.Errorf("open UDP port %d: %w", plan.Underlay.Port, err)
		}
	}
	return s.netlink.LinkSetAlias(tunnel, incarnation) // last, because it says that the network is whole
}

// removalBudget is how long the kernel may take to remove the namespace of a failed attempt, which has the same VNI.
const removalBudget = 10 * time.Second

// addTunnel asks from the caller's namespace, because the device's socket then stays there.
func (s *Space) addTunnel(ctx context.Context, name string, plan Plan) error {
	ctx, cancel := context.WithTimeout(ctx, removalBudget)
	defer cancel()
	return rawfd.With(s.file, func(fd int) error {
		for {
			err := netlink.LinkAdd(&netlink.Vxlan{
				LinkAttrs: netlink.LinkAttrs{Name: name, Namespace: netlink.NsFd(fd), MTU: plan.Underlay.MTU},
				VxlanId:   plan.VNI(), SrcAddr: plan.Underlay.Address.AsSlice(), UDPCSum: true,
				Port: int(plan.Underlay.Port), PortLow: firstSourcePort, PortHigh: firstUserPort,
			})
			if !errors.Is(err, unix.EEXIST) || wait.For(ctx, 20*time.Millisecond) != nil {
				return err
			}
		}
	})
}

func (s *Space) addRoutes(tunnel netlink.Link, peers []Peer) (err error) {
	peers = slices.SortedFunc(slices.Values(peers), func(a, b Peer) int { return strings.Compare(a.Node, b.Node) })
	cards, index := 0, tunnel.Attrs().Index
	for _, p := range peers {
		if cards += len(p.Cards); !p.Address.Is4() {
			return fmt.Errorf("node %s has no IPv4 address for it", p.Node)
		}
	}
	m, err := newMaps(len(peers), cards)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()
	for i, p := range peers {
		for _, card := range p.Cards {
			err := errors.Join(
				m.routes.Put(card, route{Device: uint32(index), Slot: uint32(1 + i), Peer: p.Address.As4()}),
				s.netlink.NeighSet(&netlink.Neigh{
					LinkIndex: index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT,
					HardwareAddr: card[:], IP: p.Address.AsSlice(),
				}))
			if err != nil {
				return fmt.Errorf("add a route to node %s: %w", p.Node, err)
			}
		}
	}
	return receiveProgram(m).attach(s.netlink, tunnel, netlink.HANDLE_MIN_INGRESS, 1)
}
