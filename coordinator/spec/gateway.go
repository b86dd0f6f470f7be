package spec

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/api"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
)

const (
	maxForwards = 256 // per network
	// firstListen keeps specifications away from the ports that only root may open.
	firstListen = 1024
	lastPort    = 65535
	natAuto     = "auto"
)

// Gateway gives the guests of a network addresses and names, and lets operators log in.
type Gateway struct {
	Subnet   netip.Prefix
	NAT      bool // guests can open connections to the addresses that the site allows
	Forwards []Forward

	NATIfOffered bool // with NAT: on a node that allows none, the guests do without
}

// Forward leads from a TCP port of a guest's node to a port of the guest.
type Forward struct {
	Guest  string `yaml:"guest"`
	Port   uint32 `yaml:"port"`
	Listen uint32 `yaml:"listen"`
}

// fileGateway is the canonical form of a Gateway.
type fileGateway struct {
	Subnet   string    `yaml:"subnet"`
	NAT      any       `yaml:"nat,omitempty"` // true or natAuto
	Forwards []Forward `yaml:"forward,omitempty"`
}

func (g *Gateway) file() *fileGateway {
	if g == nil {
		return nil
	}
	f := &fileGateway{Subnet: g.Subnet.String(), Forwards: g.Forwards}
	if g.NAT && g.NATIfOffered {
		f.NAT = natAuto
	} else if g.NAT {
		f.NAT = true
	}
	return f
}

// leadsOut reports whether the guests can talk to anybody but the operator through the gateway, which may be nil.
func (g *Gateway) leadsOut() bool { return g != nil && (g.NAT || len(g.Forwards) > 0) }

// forBranch returns the gateway without its forwarded ports, which belong to the original.
func (g *Gateway) forBranch() *Gateway {
	if g == nil {
		return nil
	}
	return &Gateway{Subnet: g.Subnet, NAT: g.NAT, NATIfOffered: g.NATIfOffered}
}

// gateway reads the gateway of the network with this index: true, false or a mapping.
func (p place) gateway(index int) *Gateway {
	g := &Gateway{Subnet: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(77 + index)}), 16)}
	if p.Node.Kind == yaml.ScalarNode {
		if p.boolean() {
			return g
		}
		return nil
	}
	f, _ := p.fields("subnet", "nat", "forward")
	if at, given := f["subnet"]; given {
		if prefix, ok := at.subnet(); ok {
			g.Subnet = prefix
		}
	}
	if at, given := f["nat"]; given {
		g.NATIfOffered = at.Is(yaml.ScalarNode) && at.Node.Value == natAuto
		g.NAT = g.NATIfOffered || at.boolean()
	}
	if at, given := f["forward"]; given {
		for _, item := range at.items(maxForwards) {
			g.Forwards = append(g.Forwards, item.forward())
		}
	}
	return g
}

func (p place) subnet() (netip.Prefix, bool) {
	s, ok := p.text()
	if !ok {
		return netip.Prefix{}, false
	}
	prefix, err := netip.ParsePrefix(s)
	switch {
	case err != nil || !prefix.Addr().Is4() || prefix.Bits() < 8 || prefix.Bits() > 28:
		p.problem("%s is not an IPv4 subnet of /8 to /28, such as 10.77.0.0/16", clip(s))
	case prefix != prefix.Masked():
		p.problem("%s is an address in a subnet; write %s", prefix, prefix.Masked())
	case !prefix.Addr().IsGlobalUnicast() || prefix.Addr().As4()[0] == 0:
		p.problem("%s is reserved; take a private subnet, such as 10.77.0.0/16", prefix)
	default:
		return prefix, true
	}
	return netip.Prefix{}, false
}

func (p place) forward() (fw Forward) {
	f, ok := p.fields("guest", "port", "listen")
	if !ok {
		return fw
	}
	for _, key := range []string{"guest", "port", "listen"} {
		if _, given := f[key]; !given {
			missing(p, key)
			return fw
		}
	}
	return Forward{
		Guest: f["guest"].word(), Port: f["port"].number(1, lastPort), Listen: f["listen"].number(firstListen, lastPort),
	}
}

// gatewayProblems returns what is wrong with the gateways, given the guests and the other networks.
func (s *Spec) gatewayProblems() (problems []string) {
	listening := map[uint32]bool{}
	mac := subnet.GatewayMAC()
	for i, n := range s.Networks {
		if n.Gateway == nil {
			continue
		}
		problem := func(format string, args ...any) {
			problems = append(problems, "network "+n.Name+": "+fmt.Sprintf(format, args...))
		}
		if n.Uplink != "" || n.Bridge != "" {
			problem("a gateway would serve the hosts of bridge %s, too; put it on another network", n.Uplink+n.Bridge)
		}
		if n.Gateway.leadsOut() && n.Outside == outside.Drop {
			problem("nat and forward need outside: allow, or outside: hold-until-durable")
		}
		for _, other := range s.Networks[:i] {
			if other.Gateway != nil && other.Gateway.Subnet.Overlaps(n.Gateway.Subnet) {
				problem("subnet %s overlaps that of network %s", n.Gateway.Subnet, other.Name)
			}
		}
		hosts, room := s.hosts(n)
		if len(hosts) > room {
			problem("subnet %s has room for %d cards, but there are %d", n.Gateway.Subnet, room, len(hosts))
		}
		for _, h := range hosts {
			if h.Mac == net.HardwareAddr(mac[:]).String() {
				problem("guest %s has the MAC address of the gateway, %s", h.Guest, h.Mac)
			}
		}
		for _, fw := range n.Gateway.Forwards {
			if fw.Guest != "" && !slices.ContainsFunc(hosts, func(h *api.GatewayHost) bool { return h.Guest == fw.Guest }) {
				problem("forward: there is no guest %s on this network", fw.Guest)
			}
			if fw.Listen != 0 && listening[fw.Listen] {
				problem("forward: listen %d is given twice", fw.Listen)
			}
			listening[fw.Listen] = true
		}
	}
	return problems
}

// HasGateway reports whether a guest is on a network with a gateway.
func (s *Spec) HasGateway(g Guest) bool {
	return slices.ContainsFunc(g.NICs, func(n NIC) bool { return s.network(n.Network).Gateway != nil })
}

// HasLogin reports whether a guest gets keys from cloud-init, and a gateway through which to use them.
func (s *Spec) HasLogin(g Guest) bool { return g.CloudInit != nil && s.HasGateway(g) }

// Gateways returns the gateways that a node needs for its guests, in the form that is sent to it.
func (s *Spec) Gateways(onNode func(guest string) bool) (all []*api.Gateway) {
	for _, n := range s.Networks {
		if n.Gateway == nil {
			continue
		}
		hosts, _ := s.hosts(n)
		g := &api.Gateway{
			Network: n.Name, Subnet: n.Gateway.Subnet.String(), Mtu: s.mtu(n.Name),
			Outside: api.OutsideOf(n.Outside), Nat: n.Gateway.NAT, NatIfOffered: n.Gateway.NATIfOffered, Hosts: hosts,
		}
		for _, fw := range n.Gateway.Forwards {
			if onNode(fw.Guest) {
				g.Forwards = append(g.Forwards, &api.GatewayForward{Guest: fw.Guest, Port: fw.Port, Listen: fw.Listen})
			}
		}
		if slices.ContainsFunc(g.Hosts, func(h *api.GatewayHost) bool { return onNode(h.Guest) }) {
			all = append(all, g)
		}
	}
	return all
}
