package gateway

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Rule names destinations that guests may reach through NAT.
type Rule struct {
	Prefix netip.Prefix `json:"prefix"`
	Port   uint16       `json:"port,omitempty"` // 0: all
}

// ParseRule reads an IPv4 address or subnet, which a port may follow: 192.0.2.7, 10.1.0.0/16:443.
func ParseRule(text string) (Rule, error) {
	where, port, hasPort := strings.Cut(strings.TrimSpace(text), ":")
	if !strings.Contains(where, "/") {
		where += "/32"
	}
	prefix, err := netip.ParsePrefix(where)
	number, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || hasPort && (portErr != nil || number == 0) {
		return Rule{}, fmt.Errorf("%q is not an IPv4 address or subnet with an optional port, such as 10.1.0.0/16:443", text)
	}
	if prefix != prefix.Masked() {
		return Rule{}, fmt.Errorf("%q is ambiguous: write %s or %s", text, prefix.Addr(), prefix.Masked())
	}
	return Rule{Prefix: prefix, Port: uint16(number)}, nil
}

// Allowed reports whether NAT may lead to a destination. remote says whether an address belongs to another host.
//
// The node's own addresses and link-local ones, where clouds serve credentials, need a rule for that one address.
// No rule opens loopback, multicast, broadcast or "this network" (RFC 1122, section 3.2.1.3).
func Allowed(rules []Rule, to netip.AddrPort, remote func(netip.Addr) bool) bool {
	a := to.Addr().Unmap()
	if !a.Is4() || a.As4()[0] == 0 || !a.IsGlobalUnicast() && !a.IsLinkLocalUnicast() {
		return false
	}
	return slices.ContainsFunc(rules, func(r Rule) bool {
		return r.Prefix.Contains(a) && (r.Port == 0 || r.Port == to.Port()) &&
			(r.Prefix.IsSingleIP() || !a.IsLinkLocalUnicast() && remote(a))
	})
}

// isRemote asks the routing table, which also knows addresses that the node has got a moment ago, and whole ranges
// that are local (ip-route(8)). In doubt it says no.
func isRemote(a netip.Addr) (bool, error) {
	routes, err := netlink.RouteGet(a.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST, err
}
