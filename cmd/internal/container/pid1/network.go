package pid1

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// leaseTime bounds the wait for an address. A gateway answers at once, but the server behind an uplink may not.
const leaseTime = 2 * time.Minute

// connect names the guest, brings its cards up, and asks for addresses where the seed expects an answer.
func connect(s seed, extraHosts []string) error {
	links, err := netlink.LinkList()
	if err := cmp.Or(err, unix.Sethostname([]byte(s.Hostname))); err != nil {
		return err
	}
	for _, link := range links {
		if link.Type() != "device" { // such as the tunnel that a kernel makes by itself
			continue
		}
		if err := netlink.LinkSetUp(link); err != nil {
			return fmt.Errorf("%s: %w", link.Attrs().Name, err)
		}
	}
	var leases []*dhcpv4.DHCPv4
	for _, card := range s.Cards {
		i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().HardwareAddr.String() == card.MAC })
		if i < 0 {
			return fmt.Errorf("no card has the address %s", card.MAC)
		}
		if len(card.Subnets) == 0 || card.Subnets[0].Type != "dhcp4" {
			continue
		}
		lease, err := takeLease(links[i], nil)
		if err != nil {
			return fmt.Errorf("get an address for %s: %w", links[i].Attrs().Name, err)
		}
		leases = append(leases, lease.ACK)
		go keepLease(links[i], lease)
	}
	hosts, resolver := nameFiles(s.Hostname, leases)
	for _, extra := range extraHosts {
		name, address, _ := strings.Cut(extra, "=")
		hosts += address + " " + name + "\n"
	}
	return errors.Join(os.MkdirAll("/etc", 0o755),
		replace("/etc/hostname", s.Hostname+"\n"), replace("/etc/hosts", hosts), replace("/etc/resolv.conf", resolver))
}

// takeLease gets and applies a lease. It renews old, unless that is nil.
func takeLease(link netlink.Link, old *nclient4.Lease) (lease *nclient4.Lease, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), leaseTime)
	defer cancel()
	client, err := nclient4.New(link.Attrs().Name, nclient4.WithTimeout(250*time.Millisecond), nclient4.WithRetry(-1))
	if err != nil {
		return nil, err
	}
	defer func() { go func() { _ = client.Close() }() }() // closing a packet socket waits for a grace period of RCU
	wishes := dhcpv4.WithRequestedOptions(dhcpv4.OptionDNSDomainSearchList)
	if old == nil {
		lease, err = client.Request(ctx, wishes)
	} else {
		lease, err = client.Renew(ctx, old, wishes)
	}
	if err != nil {
		return nil, err
	}
	address := &net.IPNet{IP: lease.ACK.YourIPAddr, Mask: lease.ACK.SubnetMask()}
	if address.Mask == nil {
		address.Mask = address.IP.DefaultMask()
	}
	if err := netlink.AddrReplace(link, &netlink.Addr{IPNet: address}); err != nil {
		return nil, err
	}
	if routers := lease.ACK.Router(); len(routers) > 0 { // that of the first card has the lowest metric
		index := link.Attrs().Index
		err = netlink.RouteReplace(&netlink.Route{LinkIndex: index, Gw: routers[0], Priority: index})
	}
	return lease, err
}

// keepLease renews a lease after half of its time (RFC 2131, 4.4.5). Those of gateways never end.
func keepLease(link netlink.Link, lease *nclient4.Lease) {
	const forever = 0xffffffff * time.Second
	for lease.ACK.IPAddressLeaseTime(forever) != forever {
		time.Sleep(max(lease.ACK.IPAddressLeaseTime(0)/2, 10*time.Second))
		for {
			renewed, err := takeLease(link, lease)
			if err == nil {
				lease = renewed
				break
			}
			say("renew the address of %s: %v", link.Attrs().Name, err)
			time.Sleep(time.Minute)
		}
	}
}

// nameFiles returns the contents of hosts(5) and resolv.conf(5).
func nameFiles(hostname string, leases []*dhcpv4.DHCPv4) (hosts, resolver string) {
	own := "127.0.1.1"
	if len(leases) > 0 {
		own = leases[0].YourIPAddr.String()
	}
	var search []string
	for _, l := range leases {
		for _, server := range l.DNS() {
			resolver += "nameserver " + server.String() + "\n"
		}
		if list := l.DomainSearch(); list != nil {
			search = append(search, list.Labels...)
		} else if l.DomainName() != "" {
			search = append(search, l.DomainName())
		}
	}
	if len(search) > 0 {
		resolver += "search " + strings.Join(slices.Compact(search), " ") + "\n"
	}
	return "127.0.0.1 localhost\n::1 localhost\n" + own + " " + hostname + "\n", resolver
}

// replace writes a new file, because the old one may be a link that leads nowhere.
func replace(path, content string) error {
	if old, err := os.ReadFile(path); err == nil && string(old) == content { // so a guest with a full disk still boots
		return nil
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.WriteFile(path, []byte(content), 0o644)
}
