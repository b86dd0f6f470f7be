package doctor

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/protocol/mustrun"
	"fermata/protocol/thread"
)

func TestKernelNetwork_JudgesRealInterfaces(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	named := netlink.LinkAttrs{Name: "wire"}
	bridge := func() netlink.Link { return &netlink.Bridge{LinkAttrs: named} }              // has all offloads
	veth := func() netlink.Link { return &netlink.Veth{LinkAttrs: named, PeerName: "end"} } // does not merge
	for _, c := range []struct {
		device     netlink.Link
		mtu        int
		name, want string
	}{
		{bridge(), 1600, "wire", "ok wire, 192.0.2.1:4789, MTU up to 1550, with offloads"},
		{bridge(), 1500, "wire", "warn wire, 192.0.2.1:4789, MTU up to 1450, with offloads; networks"},
		{veth(), 1600, "wire", "warn wire, 192.0.2.1:4789, MTU up to 1550, without rx-gro, so TCP"},
		{veth(), 9000, "wire", "ok wire, 192.0.2.1:4789, MTU up to 8950, without rx-gro"},
		{veth(), 9000, "end", "fail interface end has no IPv4 address"},
		{veth(), 9000, "lo", "fail interface lo does not lead to other nodes"},
		{veth(), 9000, "typo", "fail interface typo"},
		{veth(), 9000, "", "fail kernel_network names no interface"},
	} {
		var got Check
		err := thread.Throwaway(func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			address := &netlink.Addr{IPNet: netlink.NewIPNet(net.IPv4(192, 0, 2, 1))}
			err := errors.Join(netlink.LinkAdd(c.device), netlink.LinkSetMTU(c.device, c.mtu),
				netlink.AddrAdd(c.device, address), netlink.LinkSetUp(c.device))
			got = KernelNetwork(config.KernelNetwork{Interface: c.name})
			return err
		})
		if said := fmt.Sprintf("%s %s", got.Status, got.Found); err != nil || !strings.HasPrefix(said, c.want) {
			t.Errorf("%s (%v), want %s", said, err, c.want)
		}
	}
}
