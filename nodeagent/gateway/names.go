package gateway

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"fermata/protocol/subnet"
)

const (
	guestZone   = "." + subnet.Domain + "."
	reverseZone = ".in-addr.arpa."
)

// lookUpGuest answers a guest's question from the tables of all its networks, because a resolver believes the first
// server that denies a name. known is false if the question is for the node's resolver.
func (g *Gateway) lookUpGuest(asker string, q dns.Question) (_ answer, known bool) {
	name := strings.ToLower(q.Name)
	if name == guestZone[1:] {
		return answer{}, true
	}
	guest, short := shortName(name)
	address := reversedAddress(name)
	natElsewhere := false
	for _, n := range slices.Concat([]subnet.Network{g.cfg.Network}, g.cfg.Others) {
		if _, member := n.AddressOf(asker); !member {
			continue
		}
		natElsewhere = natElsewhere || n.NAT
		if records := cardsNamed(n, guest, q); len(records) > 0 {
			return only(q, records...), true
		}
		if !n.Prefix.Contains(address) {
			continue
		}
		if i := slices.IndexFunc(n.Hosts, func(h subnet.Host) bool { return h.Address == address }); i >= 0 {
			return only(q, &dns.PTR{Hdr: recordHeader(q.Name, dns.TypePTR), Ptr: n.Hosts[i].Guest + guestZone}), true
		}
		return answer{code: dns.RcodeNameError}, true
	}
	switch {
	case g.cfg.Network.NAT:
		return answer{}, false
	case !natElsewhere && (short || strings.HasSuffix(name, reverseZone)):
		return answer{code: dns.RcodeNameError}, true
	default: // a guest with several cards then asks its next server
		return answer{code: dns.RcodeRefused}, true
	}
}

// cardsNamed returns the records of the guest with a name, and of the cards with that alias. Most programs take the
// first one, so the order is random, as with Docker.
func cardsNamed(n subnet.Network, name string, q dns.Question) (records []dns.RR) {
	if own, is := n.AddressOf(name); is && !slices.Contains(n.Aliases[name], own) {
		records = append(records, addressRecord(q.Name, own))
	}
	for _, address := range n.Aliases[name] {
		records = append(records, addressRecord(q.Name, address))
	}
	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })
	return records
}

// only answers a question about a name that has these records, and no others.
func only(q dns.Question, records ...dns.RR) answer {
	return answer{records: slices.DeleteFunc(records, func(r dns.RR) bool {
		return r.Header().Rrtype != q.Qtype && q.Qtype != dns.TypeANY
	})}
}

// shortName returns what a program has probably asked for, if name is a single label, or if the guest's resolver has
// appended the domain of its lease.
func shortName(name string) (_ string, is bool) {
	if stem := len(name) - len(guestZone); stem > 0 && dns.IsSubDomain(guestZone[1:], name) {
		return name[:stem], true
	}
	return strings.TrimSuffix(name, "."), dns.CountLabel(name) == 1
}

// reversedAddress returns the IPv4 address whose reverse look-up asks for name, or an invalid one.
func reversedAddress(name string) netip.Addr {
	reversed, is := strings.CutSuffix(strings.ToLower(name), reverseZone)
	parts := strings.Split(reversed, ".")
	slices.Reverse(parts)
	if address, _ := netip.ParseAddr(strings.Join(parts, ".")); is && address.Is4() {
		return address
	}
	return netip.Addr{}
}
