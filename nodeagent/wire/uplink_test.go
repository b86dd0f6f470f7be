package wire

import (
	"bytes"
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"

	"fermata/nodeagent/journal"
	"fermata/protocol/mustrun"
)

// The bridge has the address and the MTU of its only port, as it does after "ip link add".
func TestOpenTAP_LeavesTheBridgeItsAddressAndMTU(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	w := &Wire{Config: Config{Host: newHost(t), Bridges: map[string]string{"san": "br0"}}}
	var log strings.Builder
	w.Host.Log = hclog.New(&hclog.LoggerOptions{Output: &log})
	inNewNamespace(t, func() {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}
		must(t, netlink.LinkAdd(bridge))
		card := netlink.LinkAttrs{
			Name: "eth0", MTU: 9000, HardwareAddr: net.HardwareAddr{0xfc, 0xff, 0, 0, 0, 1}, MasterIndex: bridge.Index,
		}
		must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: card, PeerName: "switch"}))
		for _, mtu := range []uint32{0, 1400, 9000, 32000} {
			tap, err := w.openTAP(journal.Cluster{Name: "c"}, "san", mtu, false)
			must(t, err)
			after, err := w.Bridge("san")
			must(t, err)
			if got := after.Attrs(); got.MTU != card.MTU || !bytes.Equal(got.HardwareAddr, card.HardwareAddr) {
				t.Errorf("MTU %d gives the bridge MTU %d and the address %s", mtu, got.MTU, got.HardwareAddr)
			}
			if warned := strings.Contains(log.String(), "larger MTU"); warned != (int(mtu) > card.MTU) {
				t.Errorf("after a network with MTU %d, the log is %q", mtu, &log)
			}
			must(t, tap.Close())
		}
	})
}
