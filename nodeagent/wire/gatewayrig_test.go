package wire

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/link/ethernet"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/fabrictest"
	"fermata/nodeagent/fabric/port"
	"fermata/nodeagent/gateway"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/descriptor"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == gateway.Verb {
		if err := gateway.Main(context.Background(), os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

const (
	patience = time.Minute
	echoPort = 7
)

// gatewayRig is a node with a real switch, and a guest g that is a TCP stack with an echo server.
type gatewayRig struct {
	*Wire
	t       *testing.T
	cluster *guest.Cluster
	network subnet.Network
	guest   *stack.Stack
	card    *os.File // the guest's end
	fenced  atomic.Bool
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newGatewayRig does not start the gateway. It completes the network.
func newGatewayRig(t *testing.T, n subnet.Network) *gatewayRig {
	t.Helper()
	host, g := newHost(t), newGuest(t)
	host.StateDir = t.TempDir()
	n.Name, n.Prefix, n.MTU = "net", netip.MustParsePrefix("10.77.0.0/16"), cmp.Or(n.MTU, 1500)
	n.Hosts = []subnet.Host{{Guest: "g", MAC: [6]byte{0x52, 0x54, 0, 0, 0, 1}, Address: subnet.Card(n.Prefix, 0)}}
	for i := range n.Forwards {
		n.Forwards[i].To = netip.AddrPortFrom(n.Hosts[0].Address, echoPort)
	}
	r := &gatewayRig{t: t, cluster: host.Cluster("c"), network: n}
	links, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	f, err := fabric.New(fabric.Config{
		Node: "n1", Incarnation: "first", Listener: links, Plaintext: true,
		Fenced: func(string) bool { return r.fenced.Load() },
	})
	must(t, err)
	fabrictest.Run(t, f.Run)
	r.Wire = &Wire{Config: Config{Host: host}, Plane: dataplane.Inside{Fabric: f}}
	must(t, r.cluster.Update(func(rec *journal.Cluster) { rec.Epoch, rec.Gateways = 1, []subnet.Network{n} }))
	must(t, r.JoinCluster(r.cluster, 1))
	near, far, err := port.NewPair()
	must(t, err)
	r.card, err = descriptor.CopyFile(far)
	must(t, err)
	must(t, r.JoinCard(g, g.Spec.Nics[0], near, far))
	must(t, f.Ungate("c", "g"))
	r.cluster.Complete(g)
	r.bootGuest()
	t.Cleanup(func() {
		must(t, f.RemoveCluster("c"))
		waittest.Until(t, patience, "the gateway to end with its cluster", func() bool { return len(gateways(t)) == 0 })
	})
	return r
}

func (r *gatewayRig) bootGuest() {
	h := r.network.Hosts[0]
	r.guest = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, arp.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol},
	})
	card := channel.New(4096, r.network.MTU+header.EthernetMinimumSize, tcpip.LinkAddress(h.MAC[:]))
	own := tcpip.AddressWithPrefix{Address: tcpip.AddrFrom4(h.Address.As4()), PrefixLen: 16}
	address := tcpip.ProtocolAddress{Protocol: ipv4.ProtocolNumber, AddressWithPrefix: own}
	if r.guest.CreateNIC(1, ethernet.New(card)) != nil ||
		r.guest.AddProtocolAddress(1, address, stack.AddressProperties{}) != nil {
		r.t.Fatal("cannot give the guest its card")
	}
	r.guest.SetRouteTable([]tcpip.Route{
		{Destination: own.Subnet(), NIC: 1},
		{Destination: header.IPv4EmptySubnet, NIC: 1, Gateway: tcpip.AddrFrom4(subnet.Gateway(r.network.Prefix).As4())},
	})
	server, err := gonet.ListenTCP(r.guest, tcpip.FullAddress{Port: echoPort}, ipv4.ProtocolNumber)
	must(r.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { echo(server) })
	running.Go(func() {
		for p := card.ReadContext(ctx); p != nil; p = card.ReadContext(ctx) {
			_, _ = r.card.Write(p.ToView().AsSlice()) // fails when the test ends
		}
	})
	running.Go(func() {
		buf := make([]byte, 1<<16)
		for n, err := r.card.Read(buf); err == nil; n, err = r.card.Read(buf) {
			card.InjectInbound(0, stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(buf[:n])}))
		}
	})
	r.t.Cleanup(func() {
		cancel()
		must(r.t, descriptor.With(r.card, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) }))
		r.guest.Close()
		running.Wait()
		must(r.t, r.card.Close())
	})
}

// echo serves a listener until it is closed.
func echo(l net.Listener) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		clients.Go(func() {
			_, _ = io.Copy(c, c) // the client notices
			_ = c.Close()
		})
	}
}

// gateways returns the gateways that this process has started, and that still run.
func gateways(t *testing.T) (pids []int) {
	entries, err := os.ReadDir("/proc")
	must(t, err)
	for _, e := range entries {
		status, _ := os.ReadFile("/proc/" + e.Name() + "/status") // processes come and go
		command, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline")
		pid, err := strconv.Atoi(e.Name())
		if err == nil && strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", os.Getpid())) &&
			strings.Contains(string(command), "\x00gateway\x00") {
			pids = append(pids, pid)
		}
	}
	return pids
}

func (r *gatewayRig) start() { must(r.t, r.StartGateways(r.t.Context(), r.cluster)) }

// counters returns those of the gateway's port.
func (r *gatewayRig) counters() fabric.UplinkStats {
	stats, err := r.Plane.ClusterStats("c")
	must(r.t, err)
	return stats.Uplinks[0]
}

func inGuest(to string) tcpip.FullAddress {
	a := netip.MustParseAddrPort(to)
	return tcpip.FullAddress{Addr: tcpip.AddrFrom4(a.Addr().As4()), Port: a.Port()}
}
