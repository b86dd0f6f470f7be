package private

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const chooseInterface = "name the network of the job's nodes with --interface"

// leaderAddress returns the address at which the nodes of a job reach this one. A job on one node stays on loopback.
// Otherwise it is that of the host's name, as for the batch system itself, or else that of the default route.
func leaderAddress(ctx context.Context, nodes int, device string) (netip.Addr, error) {
	if nodes == 1 {
		return netip.AddrFrom4([4]byte{127, 0, 0, 1}), nil
	}
	own, err := addressesOf(device)
	if err != nil {
		return netip.Addr{}, err
	}
	if device != "" || len(own) == 1 {
		return own[0], nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	host, _ := os.Hostname()                                     // without a name,
	named, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // or an answer, the route decides
	for _, a := range own {
		if slices.ContainsFunc(named, func(n netip.Addr) bool { return n.Unmap() == a }) {
			return a, nil
		}
	}
	// This address is set aside for documentation (RFC 5737), so only a default route leads there.
	if a, err := sourceFor(netip.MustParseAddrPort("192.0.2.1:9")); err == nil && slices.Contains(own, a) {
		return a, nil
	}
	return netip.Addr{}, fault.WithHint(fault.New(fault.Invalid, "this node has several networks, and its name %s "+
		"leads to none of them", text.Shown(host)), chooseInterface)
}

// ownAddress returns the address at which the other nodes of a job reach this one.
func ownAddress(coordinator netip.AddrPort, device string) (netip.Addr, error) {
	if device != "" && !coordinator.Addr().IsLoopback() {
		own, err := addressesOf(device)
		if err != nil {
			return netip.Addr{}, err
		}
		return own[0], nil
	}
	a, err := sourceFor(coordinator)
	return a, fault.WithHint(fault.Wrap(fault.Unavailable, err, "reach the job's first node"), chooseInterface)
}

// sourceFor asks the routing table. Connecting a datagram socket sends nothing.
func sourceFor(to netip.AddrPort) (netip.Addr, error) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}, err
	}
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), c.Close()
}

// addressesOf returns those of a network interface that other machines could reach, or those of all interfaces if
// device is empty. If there are any of IPv4, it leaves out the others.
func addressesOf(device string) (own []netip.Addr, _ error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, i := range all {
		if i.Flags&net.FlagUp == 0 || device != "" && i.Name != device {
			continue
		}
		addresses, _ := i.Addrs() // it has gone
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
				own = append(own, p.Addr())
			}
		}
	}
	switch {
	case slices.ContainsFunc(own, netip.Addr.Is4):
		return slices.DeleteFunc(own, netip.Addr.Is6), nil
	case len(own) > 0:
		return own, nil
	case device != "":
		return nil, fault.New(fault.Invalid, "--interface: this node has no %s with an address", text.Shown(device))
	}
	return nil, fault.New(fault.Invalid, "this node has no address that the job's other nodes could reach")
}
