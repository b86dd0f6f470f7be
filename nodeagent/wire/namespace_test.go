package wire

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"

	"fermata/internal/machinetest"
	"fermata/protocol/mustrun"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
)

func TestGateway_LeavesTheNodeOnlyForNAT(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	for _, nat := range []bool{false, true} {
		t.Run(fmt.Sprint("nat ", nat), func(t *testing.T) {
			onNode := netip.MustParseAddrPort(machinetest.Address(t))
			forwards := []subnet.Forward{{Listen: onNode.Port()}}
			r := newGatewayRig(t, subnet.Network{NAT: nat, Outside: outside.Allow, Forwards: forwards})
			inNewNamespace(t, func() {
				ns, err := os.Open("/proc/thread-self/ns/net")
				must(t, err)
				t.Cleanup(func() { must(t, ns.Close()) })
				r.Gateways.Site.NATNamespace = ns
			})
			r.start()
			forwarded, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(onNode))
			must(t, err)
			wantEcho(t, forwarded, 1)
			offered, err := r.Gateways.Site.NATNamespace.Stat()
			must(t, err)
			used, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", gateways(t)[0]))
			must(t, err)
			if left := os.SameFile(used, offered); left != nat {
				t.Errorf("the gateway runs in the namespace for NAT: %t, want %t", left, nat)
			}
		})
	}
}
