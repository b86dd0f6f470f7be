package setup

import (
	"context"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"fermata/cmd/internal/app"
)

// The ports of the daemons.
const (
	coordinatorPort = "7410"
	agentPort       = "7420"
	fabricPort      = "7421"
)

// lookupBudget limits the wait for a name server.
const lookupBudget = 5 * time.Second

// network is what this machine knows about names and addresses.
type network struct {
	hostname func() (string, error)
	lookup   func(ctx context.Context, host string) []netip.Addr
	isLocal  func(netip.Addr) bool
	outward  func() (netip.Addr, bool) // the address of the interface with the default route
}

func thisNetwork() network {
	return network{hostname: os.Hostname, lookup: lookup, isLocal: isLocal, outward: outward}
}

func lookup(ctx context.Context, host string) []netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, lookupBudget)
	defer cancel()
	found, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // callers need no reason
	for i := range found {
		found[i] = found[i].Unmap()
	}
	return found
}

func isLocal(ip netip.Addr) bool {
	l, err := net.Listen("tcp", netip.AddrPortFrom(ip, 0).String())
	return err == nil && l.Close() == nil
}

func outward() (netip.Addr, bool) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, _ := netlink.RouteList(nil, family) // the same as having no route
		slices.SortStableFunc(routes, func(a, b netlink.Route) int { return a.Priority - b.Priority })
		for _, r := range routes {
			if r.Dst != nil {
				if ones, _ := r.Dst.Mask.Size(); ones != 0 {
					continue
				}
			}
			if ip, found := sourceOf(r, family); found {
				return ip, true
			}
		}
	}
	return netip.Addr{}, false
}

// sourceOf returns the address from which this machine sends along a route.
func sourceOf(r netlink.Route, family int) (netip.Addr, bool) {
	candidates := []net.IP{r.Src}
	if len(r.MultiPath) > 0 {
		r.LinkIndex = r.MultiPath[0].LinkIndex
	}
	if link, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
		addresses, _ := netlink.AddrList(link, family) // the same as having no address
		for _, a := range addresses {
			candidates = append(candidates, a.IP)
		}
	}
	for _, c := range candidates {
		if ip, valid := netip.AddrFromSlice(c); valid && ip.Unmap().IsGlobalUnicast() {
			return ip.Unmap(), true
		}
	}
	return netip.Addr{}, false
}

// ownAddress returns a host at which other machines are likely to reach this one, or loopback.
func (n network) ownAddress(ctx context.Context) string {
	if name, err := n.hostname(); err == nil && hostForm.MatchString(name) {
		usable := func(ip netip.Addr) bool { return ip.IsGlobalUnicast() && n.isLocal(ip) }
		if slices.ContainsFunc(n.lookup(ctx, name), usable) {
			return name
		}
	}
	if ip, found := n.outward(); found {
		return ip.String()
	}
	return "127.0.0.1"
}

var hostForm = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9._-]{0,251}[A-Za-z0-9.])?$`)

// parseHost returns the host name or IP address that the operator has given with a flag.
func parseHost(flag, host string) (string, error) {
	ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]"))
	switch {
	case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != ""):
		return "", app.Usagef("%s %s: other machines cannot connect to this address", flag, host)
	case err == nil:
		return ip.Unmap().String(), nil
	case !hostForm.MatchString(host) || strings.Trim(host, "0123456789.") == "":
		return "", app.Usagef("%s %q: want a host name or an IP address, without a port", flag, host)
	}
	return host, nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// listenAt returns the address on which a daemon listens so that others reach it at host. For a name, that is
// every address, because many machines resolve their own name to loopback.
func listenAt(host, port string) string {
	if _, err := netip.ParseAddr(host); err != nil && !isLoopback(host) {
		host = "0.0.0.0"
	}
	return net.JoinHostPort(host, port)
}
