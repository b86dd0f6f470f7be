package assign

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// tunnel is what the nodes of one cluster must share for the transport kernel.
type tunnel struct {
	port    uint32
	of      string // a node that has this port
	address string // of that node
}

// tunnelOf chooses the port of a node to which a guest is bound, or else that of most nodes that suit the networks.
func tunnelOf(s *spec.Spec, nodes []*api.NodeInfo, on map[string]string) (best tunnel) {
	bound, count := boundTo(s, on), map[uint32]int{}
	for _, n := range nodes {
		own := tunnel{n.GetKernelNetwork().GetPort(), n.GetName(), n.GetKernelNetwork().GetAddress()}
		if n.GetKernelNetwork() == nil || own.unsuited(s, n) != "" {
			continue
		}
		if bound[n.GetName()] {
			return own
		}
		if count[own.port]++; count[own.port] > count[best.port] {
			best = own
		}
	}
	return best
}

// boundTo returns the nodes to which guests are bound. The empty name is among them if a guest may run anywhere.
func boundTo(s *spec.Spec, on map[string]string) map[string]bool {
	bound := map[string]bool{}
	for _, g := range s.Guests {
		bound[cmp.Or(on[g.Name], g.Node)] = true
	}
	return bound
}

// obstacle says why the kernel of a node cannot carry a network, or returns "".
func (t tunnel) obstacle(n spec.Network, node *api.NodeInfo) string {
	switch offer := node.GetKernelNetwork(); {
	case offer == nil:
		return fmt.Sprintf("node %s has no working kernel_network in its agent.yaml", node.GetName())
	case !n.FitsMTU(offer.GetMtu()):
		return fmt.Sprintf("the kernel_network of node %s carries an MTU of at most %d, not %d",
			node.GetName(), offer.GetMtu(), n.MTU)
	case t.of != "" && offer.GetPort() != t.port:
		return fmt.Sprintf("the kernel_network of node %s has port %d, and that of node %s has %d",
			node.GetName(), offer.GetPort(), t.of, t.port)
	case t.of != "" && t.of != node.GetName() && offer.GetAddress() == t.address: // such as that of docker0
		return fmt.Sprintf("the kernel_network of node %s has the address %s, like that of node %s",
			node.GetName(), t.address, t.of)
	}
	return ""
}

// unsuited says why a node can run no guest of a cluster, or returns "". That includes guests without a card on such a
// network, because all nodes take part in its cuts.
func (t tunnel) unsuited(s *spec.Spec, node *api.NodeInfo) string {
	for _, n := range s.Networks {
		if n.Transport != spec.TransportKernel {
			continue
		}
		if why := t.obstacle(n, node); why != "" {
			return fmt.Sprintf("network %s has the transport kernel, but %s", n.Name, why)
		}
	}
	return ""
}

// explainTransport adds to the error of a placement that the transport has excluded a node, if it has.
func explainTransport(err error, s *spec.Spec, nodes []*api.NodeInfo, on map[string]string) error {
	if fault.ClassOf(err) != fault.NoSpace {
		return err
	}
	t := tunnelOf(s, nodes, on)
	for _, n := range nodes {
		if why := t.unsuited(s, n); why != "" {
			return fmt.Errorf("%w (%s)", err, why)
		}
	}
	return err
}

// SettleTransports decides the transports that are auto, and the open MTUs of networks in the kernel. A card keeps both
// for good, and a recovery or the next attempt of a job may get other nodes. So they must suit all of the nodes,
// unless each guest is bound to one. The notes name networks that keep the switch although some node offers more.
func SettleTransports(s *spec.Spec, nodes []*api.NodeInfo, w Wishes) (changed bool, notes []string) {
	bound := boundTo(s, AsPinned(s, w.On).On) // a recovery moves the others
	nodes = keep(nodes, func(n *api.NodeInfo) bool { return bound[""] || bound[n.GetName()] })
	t := tunnelOf(s, keep(nodes, func(n *api.NodeInfo) bool { return w.Job == nil || n.Hosts(w.Job) }), w.On)
	nodes = keep(nodes, func(n *api.NodeInfo) bool { return t.unsuited(s, n) == "" })
	if len(nodes) == 0 {
		return false, nil // Guests says why
	}
	before := slices.Clone(s.Networks)
	for i := range s.Networks {
		n := &s.Networks[i]
		if n.Transport == spec.TransportSwitch {
			continue
		}
		why, mtu := "", uint32(math.MaxUint32)
		for _, node := range nodes {
			why, mtu = cmp.Or(why, t.obstacle(*n, node)), min(mtu, node.GetKernelNetwork().GetMtu())
		}
		// A single card talks only to a gateway or an uplink, which are ports of the switch.
		gains := cardsOn(s, n.Name) > 1
		if n.Transport == spec.TransportKernel || gains && why == "" {
			n.UseKernel(mtu)
			continue
		}
		if n.Transport, n.Queues = spec.TransportSwitch, 0; gains && t.of != "" {
			notes = append(notes, fmt.Sprintf("network %s gets the transport switch, because %s", n.Name, why))
		}
	}
	return !slices.Equal(before, s.Networks), notes
}

func cardsOn(s *spec.Spec, network string) (cards int) {
	for _, g := range s.Guests {
		for _, card := range g.NICs {
			if card.Network == network {
				cards++
			}
		}
	}
	return cards
}
