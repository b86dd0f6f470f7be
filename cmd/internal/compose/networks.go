package compose

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/coordinator/spec"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
)

const (
	dockerMTU = 1500

	// These stand for the modes bridge and none. No network of a file has a space in its name.
	commonBridge, isolated = " bridge", "only "
)

// networksOf returns those of a service in the order of its cards. There is always one, for logins.
func networksOf(s types.ServiceConfig) []string {
	switch {
	case len(s.Networks) > 0:
		return s.NetworksByPriority()
	case s.NetworkMode == "none":
		return []string{isolated + s.Name}
	}
	return []string{commonBridge}
}

// network describes one, apart from a subnet that the file does not choose.
func (r *reading) network(name string, n *spec.Network) {
	own, at := r.model.Networks[name], key{"networks", name}
	n.MTU, n.OpenMTU, n.Outside, n.Gateway = dockerMTU, false, outside.Allow, &spec.Gateway{}
	leadsOut := !own.Internal && !strings.HasPrefix(name, isolated)
	for option, value := range own.DriverOpts {
		on, _ := strconv.ParseBool(value) // not all are switches
		switch at, short := at.to("driver_opts", option), strings.TrimPrefix(option, "com.docker.network."); {
		case short == "driver.mtu":
			n.MTU = r.number(at, value, 10)
		case short == "bridge.enable_ip_masquerade":
			leadsOut = leadsOut && on
		case short == "bridge.enable_icc" && !on:
			r.refuse(at, "cannot work: the guests of a network reach each other")
		case short != "bridge.name" && short != "bridge.enable_icc":
			r.warn(at, "has no effect: the network is no bridge of Docker")
		}
	}
	n.Gateway.NAT, n.Gateway.NATIfOffered = leadsOut, leadsOut
	if own.EnableIPv4 != nil && !*own.EnableIPv4 {
		r.refuse(at.to("enable_ipv4"), "cannot work: %s", onlyIPv4)
	}
	for _, p := range own.Ipam.Config {
		pool := orZero(p)
		at := at.to("ipam", "config").item(pool.Subnet)
		switch prefix, err := netip.ParsePrefix(pool.Subnet); {
		case err != nil:
			r.refuse(at, "want a subnet, such as 172.28.0.0/16")
		case !prefix.Addr().Is4():
			r.warn(at, "has no effect: %s", onlyIPv4)
		case n.Gateway.Subnet.IsValid():
			r.refuse(at, "cannot work: a network has one subnet")
		default:
			n.Gateway.Subnet = prefix.Masked()
			if first := subnet.Gateway(prefix.Masked()).String(); cmp.Or(pool.Gateway, first) != first {
				r.warn(at.to("gateway"), "has no effect: the gateway is %s", first)
			}
		}
	}
}

func (r *report) number(at key, s string, base int) uint32 {
	n, err := strconv.ParseUint(s, base, 32)
	if err != nil {
		r.refuse(at, "%q is not a number", s)
	}
	return uint32(n)
}

// chooseSubnets gives one to each network that lacks it. They come from Docker's pools, which programs often trust.
func chooseSubnets(all []spec.Network) {
	next := 18 // 172.17.0.0 is that of Docker's own bridge
	for _, n := range all {
		for ; !n.Gateway.Subnet.IsValid() && next < 256; next++ {
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{172, byte(next)}), 16)
			if !p.Addr().IsPrivate() {
				p = netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(next)}), 16)
			}
			if !slices.ContainsFunc(all, func(o spec.Network) bool { return o.Gateway.Subnet.Overlaps(p) }) {
				n.Gateway.Subnet = p
			}
		}
	}
}

// connect describes the cards of a replica.
func (r *reading) connect(s types.ServiceConfig, replica int, cards []spec.NIC) {
	cards[0].MAC = cmp.Or(s.MacAddress, cards[0].MAC)
	for i, name := range networksOf(s) {
		own, at := orZero(s.Networks[name]), serviceKey(s.Name, "networks", name)
		if _, declared := r.model.Networks[name]; !declared && len(s.Networks) > 0 {
			r.refuse(at, "is not declared under networks")
		}
		cards[i].Aliases = strings.Join(r.aliases(s, replica, name), " ")
		cards[i].MAC = cmp.Or(own.MacAddress, cards[i].MAC)
		var err error
		if cards[i].Address, err = netip.ParseAddr(own.Ipv4Address); err != nil && own.Ipv4Address != "" {
			r.refuse(at.to("ipv4_address"), "%q is not an IPv4 address", own.Ipv4Address)
		}
	}
}

// allot gives addresses to the cards that lack one, if the file says from which pool.
func (r *reading) allot(name string, n spec.Network, guests []spec.Guest) {
	pools, whole := r.model.Networks[name].Ipam.Config, n.Gateway.Subnet
	i := slices.IndexFunc(pools, func(p *types.IPAMPool) bool { return strings.Contains(orZero(p).Subnet, ".") })
	if i < 0 || !whole.IsValid() {
		return
	}
	taken := map[string]bool{whole.Addr().String(): true, subnet.Gateway(whole).String(): true, pools[i].Gateway: true}
	for _, address := range pools[i].AuxiliaryAddresses {
		taken[address] = true
	}
	var open []*spec.NIC
	for _, g := range guests {
		for j, card := range g.NICs {
			if taken[card.Address.String()] = card.Address.IsValid(); card.Network == n.Name && !card.Address.IsValid() {
				open = append(open, &g.NICs[j])
			}
		}
	}
	from, _ := netip.ParsePrefix(cmp.Or(pools[i].IPRange, whole.String())) // an invalid one has no addresses
	for a := from.Masked().Addr(); len(open) > 0 && from.Contains(a) && whole.Contains(a.Next()); a = a.Next() {
		if !taken[a.String()] {
			open[0].Address, open = a, open[1:]
		}
	}
	if len(open) > 0 {
		r.refuse(key{"networks", name, "ipam", "config"}.item(pools[i].Subnet), "lacks addresses for %d guests", len(open))
	}
}

// checkServers refuses a name server that is a service. Any other only knows the outside, as the node's does.
func (r *reading) checkServers(s types.ServiceConfig, networks []spec.Network) {
	for _, server := range s.DNS {
		a, _ := netip.ParseAddr(server) // an invalid one is in no subnet
		if slices.ContainsFunc(networks, func(n spec.Network) bool { return n.Gateway.Subnet.Contains(a) }) {
			r.refuse(serviceKey(s.Name, "dns").item(server), "cannot work: guests ask only their gateway for names")
		} else {
			r.warn(serviceKey(s.Name, "dns"), "has no effect: the node looks up the names of the outside")
		}
	}
}
