package spec

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/subnet"
)

const (
	maxAliases = 64  // per card
	maxAlias   = 253 // bytes; RFC 1035, section 2.3.4
)

// aliasForm has the underscore, which host names lack, because the names of Compose services may have one.
var aliasForm = regexp.MustCompile(`^[\w-]{1,63}(\.[\w-]{1,63})*$`)

// aliases reads NIC.Aliases. It leaves out a name that DNS cannot tell from an earlier one.
func (p place) aliases() string {
	var names []string
	for _, item := range p.items(maxAliases) {
		switch name, ok := item.text(); {
		case !ok:
		case len(name) > maxAlias || !aliasForm.MatchString(name):
			item.problem("%s is not a DNS name: want letters, digits, - and _, at most 63 between two dots", clip(name))
		case !slices.ContainsFunc(names, func(earlier string) bool { return strings.EqualFold(earlier, name) }):
			names = append(names, name)
		}
	}
	return strings.Join(names, " ")
}

func (p place) ipv4() netip.Addr {
	s, ok := p.text()
	if address, _ := netip.ParseAddr(s); !ok || address.Is4() {
		return address
	}
	p.problem("%s is not an IPv4 address, such as 10.77.0.5", clip(s))
	return netip.Addr{}
}

// checkServed refuses the aliases and the address of a card of g, unless the gateway of its network can serve them.
func (s *Spec) checkServed(g *Guest, n nicTemplate) {
	gateway := s.network(n.nic.Network).Gateway
	const needs = "network %s has no gateway, which would tell the guests; give it gateway: true"
	if gateway == nil && n.nic.Aliases != "" {
		n.aliases.problem(needs, n.nic.Network)
	}
	switch {
	case !n.nic.Address.IsValid():
	case gateway == nil:
		n.address.problem(needs, n.nic.Network)
	default:
		if why := s.unavailable(g, n.nic, gateway); why != "" {
			n.address.problem("%s %s", n.nic.Address, why)
		}
	}
}

// unavailable says why a further card of g cannot have its address, or returns "".
func (s *Spec) unavailable(g *Guest, card NIC, gateway *Gateway) string {
	switch a, prefix := card.Address, gateway.Subnet; {
	case !prefix.Contains(a):
		return fmt.Sprintf("is not in %s, the subnet of network %s", prefix, card.Network)
	case a == prefix.Addr() || !prefix.Contains(a.Next()):
		return fmt.Sprintf("is the first or last address of %s, which no card can have", prefix)
	case a == subnet.Gateway(prefix):
		return "is the address of the gateway"
	case a == subnet.Forwarder(prefix) && len(gateway.Forwards) > 0:
		return "is the address from which the gateway forwards ports"
	}
	same := func(o NIC) bool { return o.Network == card.Network && o.Address == card.Address }
	for i := range s.Guests {
		if slices.ContainsFunc(s.Guests[i].NICs, same) {
			return "is the address of guest " + s.Guests[i].Name + " already"
		}
	}
	if slices.ContainsFunc(g.NICs, same) {
		return "is the address of another card of this guest"
	}
	return ""
}

// hosts returns the cards on a network with a gateway. Those without a fixed address get the free ones in order, even
// beyond the subnet. room says how many of the cards fit.
func (s *Spec) hosts(n Network) (all []*api.GatewayHost, room int) {
	fixed := map[netip.Addr]bool{}
	for _, g := range s.Guests {
		for _, card := range g.NICs {
			if card.Network != n.Name {
				continue
			}
			h := &api.GatewayHost{Guest: g.Name, Mac: card.MAC, Aliases: strings.Fields(card.Aliases)}
			if all = append(all, h); card.Address.IsValid() {
				h.Address, fixed[card.Address] = card.Address.String(), true
			}
		}
	}
	next, room := 0, len(all)
	for _, h := range all {
		if h.Address != "" {
			continue
		}
		for fixed[subnet.Card(n.Gateway.Subnet, next)] {
			next++
		}
		h.Address = subnet.Card(n.Gateway.Subnet, next).String()
		if next++; next > subnet.Room(n.Gateway.Subnet) {
			room--
		}
	}
	return all, room
}

// GatewayNeeds returns what the cards ask of each agent that runs a gateway, because that answers for all of them.
func (s *Spec) GatewayNeeds() Needs {
	for i := range s.Guests {
		if slices.ContainsFunc(s.Guests[i].NICs, func(n NIC) bool { return n.Aliases != "" || n.Address.IsValid() }) {
			return Needs{{"aliases and address of cards", api.FeatureAliases}}
		}
	}
	return nil
}
