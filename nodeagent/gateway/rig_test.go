package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"fermata/protocol/subnet"
)

const (
	patience    = time.Minute
	servicePort = 80
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// network returns a network with a card for each guest. The first has the MAC address of the rig's guest.
func network(prefix string, nat bool, guests ...string) subnet.Network {
	n := subnet.Network{Prefix: netip.MustParsePrefix(prefix), MTU: 32000, NAT: nat}
	for i, guest := range guests {
		mac := card
		mac[4] = byte(i)
		n.Hosts = append(n.Hosts, subnet.Host{Guest: guest, MAC: mac, Address: subnet.Card(n.Prefix, i)})
	}
	return n
}

// rig is a gateway in this process, and the first guest of its network, which is a TCP stack.
type rig struct {
	*Gateway
	t      *testing.T
	server *nameServer // the node's
	wire   net.Conn    // the guest's end
	paused atomic.Bool // the guest's frames are lost, both ways
	guest  atomic.Pointer[machine]
}

// machine is one boot of a guest.
type machine struct {
	*stack.Stack
	card *channel.Endpoint
}

// newRig completes cfg, with a port that is forwarded to servicePort. clock may be nil.
func newRig(t *testing.T, cfg Config, clock tcpip.Clock) *rig {
	t.Helper()
	r, dir := &rig{t: t, server: newNameServer(t)}, t.TempDir()
	forward, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	cfg.Control, err = net.Listen("unix", "@"+forward.Addr().String()+"/gateway") // a path may be too long
	must(t, err)
	cfg.Forwards = []net.Listener{forward}
	cfg.Network.Forwards = []subnet.Forward{{To: netip.AddrPortFrom(cfg.Network.Hosts[0].Address, servicePort)}}
	cfg.Wire, r.wire = net.Pipe()
	r.Gateway, err = New(cfg)
	must(t, err)
	r.clock = clock
	if cfg.Resolve == nil {
		r.resolver = nodeResolver{
			hosts:      &hostsFile{path: filepath.Join(dir, "hosts")},
			resolvConf: filepath.Join(dir, "resolv.conf"), port: r.server.port,
		}
		r.nodeHas("nameserver 127.0.0.1\nsearch lab.example site.example\n", "")
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	r.boot()
	running.Go(func() {
		if err := r.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	running.Go(func() {
		for buf := make([]byte, 1<<16); ; {
			n, err := r.wire.Read(buf)
			if err != nil {
				return
			}
			if !r.paused.Load() {
				packet := stack.NewPacketBuffer(stack.PacketBufferOptions{
					Payload: buffer.MakeWithData(buf[header.EthernetMinimumSize:n]),
				})
				r.guest.Load().card.InjectInbound(ipv4.ProtocolNumber, packet)
				packet.DecRef()
			}
		}
	})
	return r
}

func (r *rig) nodeHas(resolvConf, hosts string) {
	files := r.resolver.(nodeResolver)
	must(r.t, errors.Join(
		os.WriteFile(files.resolvConf, []byte(resolvConf), 0o600), os.WriteFile(files.hosts.path, []byte(hosts), 0o600)))
}

// boot replaces the guest by one that knows no connections. The earlier one says no more.
func (r *rig) boot() {
	h, own := r.cfg.Network.Hosts[0], subnet.GatewayMAC()
	m := &machine{card: channel.New(4096, r.cfg.Network.MTU, ""), Stack: stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol},
	})}
	address := tcpip.ProtocolAddress{Protocol: ipv4.ProtocolNumber, AddressWithPrefix: toStack(h.Address).WithPrefix()}
	must(r.t, asError(m.CreateNIC(nicID, m.card)))
	must(r.t, asError(m.AddProtocolAddress(nicID, address, stack.AddressProperties{})))
	m.SetRouteTable([]tcpip.Route{{Destination: header.IPv4EmptySubnet, NIC: nicID}})
	r.guest.Store(m)
	var sending sync.WaitGroup
	sending.Go(func() {
		for p := m.card.ReadContext(r.t.Context()); p != nil; p = m.card.ReadContext(r.t.Context()) {
			if r.guest.Load() == m && !r.paused.Load() {
				frame := slices.Concat(own[:], h.MAC[:], []byte{0x08, 0x00}, p.ToView().AsSlice())
				_, _ = r.wire.Write(frame) // fails when the gateway has ended
			}
		}
	})
	r.t.Cleanup(func() {
		sending.Wait()
		m.Close()
	})
}

func (r *rig) control() *net.UnixConn {
	r.t.Helper()
	conn, err := net.DialUnix("unix", nil, r.cfg.Control.Addr().(*net.UnixAddr))
	must(r.t, err)
	return limited(r.t, conn)
}

// limited makes a connection fail instead of hanging, and closes it after the test.
func limited[C net.Conn](t *testing.T, conn C) C {
	t.Helper()
	must(t, conn.SetDeadline(time.Now().Add(patience)))
	context.AfterFunc(t.Context(), func() { _ = conn.Close() }) // the test may have closed it
	return conn
}

// wantPassage sends a word, and wants it to arrive.
func wantPassage(t *testing.T, to io.Reader, from io.Writer) {
	t.Helper()
	_, err := io.WriteString(from, "word")
	must(t, err)
	got := make([]byte, 4)
	if _, err := io.ReadFull(to, got); err != nil || string(got) != "word" {
		t.Fatalf("read %q, %v; want the word", got, err)
	}
}
