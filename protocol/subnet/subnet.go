// Package subnet lays out the addresses of a network that has a gateway. They follow from the specification
// alone, so they are the same on every node, after a restart, and in a branch. Guests in checkpoints remember
// them, so the layout never changes.
package subnet

import (
	"encoding/binary"
	"net/netip"

	"fermata/protocol/outside"
)

// Domain is the DNS domain of the guests. ICANN has reserved .internal for private use.
const Domain = "fermata.internal"

// firstCard is the number of the first address that a card gets.
const firstCard = 10

// GatewayMAC returns the Ethernet address of every gateway. It is locally administered.
func GatewayMAC() [6]byte { return [6]byte{0x02, 0xfe, 0x4d, 0x00, 0x00, 0x01} }

// Gateway returns the address of the router, of the DHCP and DNS servers, and from which logins come.
func Gateway(p netip.Prefix) netip.Addr { return nth(p, 1) }

// Forwarder returns the source address that a guest sees on connections to its forwarded ports. The switch exempts
// frames to Gateway from the network's outside policy. Answers to these connections leave the cluster and must obey
// that policy, so they need another address. A card may have it if the network forwards no port.
func Forwarder(p netip.Prefix) netip.Addr { return nth(p, 2) }

// Card returns the address of a card, counted from 0 in the order of the specification.
func Card(p netip.Prefix, index int) netip.Addr { return nth(p, firstCard+index) }

// Room returns how many cards fit into an IPv4 subnet.
func Room(p netip.Prefix) int { return max(1<<(32-p.Bits())-firstCard-1, 0) }

func nth(p netip.Prefix, n int) netip.Addr {
	a := p.Addr().As4()
	binary.BigEndian.PutUint32(a[:], binary.BigEndian.Uint32(a[:])+uint32(n))
	return netip.AddrFrom4(a)
}

// Network is what a node knows about a network with a gateway. Its JSON form is stored in the node's journal.
type Network struct {
	Name     string         `json:"name"`
	Prefix   netip.Prefix   `json:"prefix"`
	MTU      uint32         `json:"mtu"`
	Outside  outside.Policy `json:"outside"` // for NAT and forwarded ports
	NAT      bool           `json:"nat,omitempty"`
	Hosts    []Host         `json:"hosts"`              // on all nodes
	Forwards []Forward      `json:"forwards,omitempty"` // to the guests of this node

	Aliases map[string][]netip.Addr `json:"aliases,omitempty"` // the cards that have each, by its name in lower case
}

// Host is a card of a guest.
type Host struct {
	Guest   string     `json:"guest"`
	MAC     [6]byte    `json:"mac"`
	Address netip.Addr `json:"address"`
}

// Forward leads from a TCP port of the node to a guest.
type Forward struct {
	Listen uint16         `json:"listen"`
	To     netip.AddrPort `json:"to"`
}

// AddressOf returns the address of a guest's first card on the network.
func (n Network) AddressOf(guest string) (netip.Addr, bool) {
	for _, h := range n.Hosts {
		if h.Guest == guest {
			return h.Address, true
		}
	}
	return netip.Addr{}, false
}
