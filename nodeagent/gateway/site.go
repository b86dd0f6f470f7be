package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/subnet"
)

const defaultMTU = 1500

// Site holds what the administrator of a node allows its gateways.
type Site struct {
	NATAllow       []string // destinations, for ParseRule; none: NAT is off
	NATForJobs     bool     // the clusters of batch jobs may use NAT, too
	ForwardAddress string   // at which forwarded ports listen. Default: 127.0.0.1

	// NATNamespace is the network namespace in which gateways with NAT run. They connect from there, ask its name
	// servers, and protect its addresses. Forwarded ports stay on the node. Default: the agent's
	NATNamespace *os.File
	InLab        bool // the flags of a lab decide about NAT, and agent.yaml does not
}

// Validate reports all problems at once.
func (s Site) Validate() error {
	_, err := s.Rules()
	if _, bad := netip.ParseAddr(s.ForwardHost()); bad != nil {
		err = errors.Join(err, fmt.Errorf("forward_address: %q is not an IP address", s.ForwardAddress))
	}
	return err
}

// ForwardHost returns ForwardAddress or its default.
func (s Site) ForwardHost() string { return cmp.Or(s.ForwardAddress, "127.0.0.1") }

// Rules returns the rules of NATAllow that are valid.
func (s Site) Rules() (rules []Rule, err error) {
	for _, text := range s.NATAllow {
		if r, bad := ParseRule(text); bad != nil {
			err = errors.Join(err, fmt.Errorf("nat_allow: %w", bad))
		} else {
			rules = append(rules, r)
		}
	}
	return rules, err
}

// NetworksOf checks and converts the gateways of a request.
func NetworksOf(req *api.CreateGuestsRequest) (all []subnet.Network, _ error) {
	for _, g := range req.GetGateways() {
		n, err := networkOf(g)
		if err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "gateway of network %q", g.GetNetwork())
		}
		all = append(all, n)
	}
	return all, nil
}

func networkOf(g *api.Gateway) (n subnet.Network, err error) {
	n = subnet.Network{Name: g.GetNetwork(), MTU: cmp.Or(g.GetMtu(), defaultMTU), NAT: g.GetNat()}
	if n.Prefix, err = netip.ParsePrefix(g.GetSubnet()); err != nil || !n.Prefix.Addr().Is4() {
		return n, fmt.Errorf("%q is not an IPv4 subnet", g.GetSubnet())
	}
	if n.Outside, err = g.GetOutside().Domain(); err != nil {
		return n, err
	}
	for _, h := range g.GetHosts() {
		mac, _ := net.ParseMAC(h.GetMac())            // empty if it is invalid
		address, _ := netip.ParseAddr(h.GetAddress()) // in no subnet if it is invalid
		if len(mac) != 6 || !n.Prefix.Contains(address) {
			return n, fmt.Errorf("card %q with address %q is not in subnet %s", h.GetMac(), h.GetAddress(), n.Prefix)
		}
		n.Hosts = append(n.Hosts, subnet.Host{Guest: h.GetGuest(), MAC: [6]byte(mac), Address: address})
		for _, alias := range h.GetAliases() {
			if alias = strings.ToLower(alias); n.Aliases == nil {
				n.Aliases = map[string][]netip.Addr{}
			}
			n.Aliases[alias] = append(n.Aliases[alias], address)
		}
	}
	for _, f := range g.GetForwards() {
		address, known := n.AddressOf(f.GetGuest())
		if !known || f.GetListen() < 1024 || max(f.GetListen(), f.GetPort()) > 65535 {
			return n, fmt.Errorf("cannot forward port %d to port %d of guest %q", f.GetListen(), f.GetPort(), f.GetGuest())
		}
		to := netip.AddrPortFrom(address, uint16(f.GetPort()))
		n.Forwards = append(n.Forwards, subnet.Forward{Listen: uint16(f.GetListen()), To: to})
	}
	return n, nil
}
