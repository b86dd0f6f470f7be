// Package gateway serves the guests of one network on one node. It answers ARP, DHCP and DNS from a table, opens
// connections to guests for the agent, forwards ports, and translates addresses (NAT). TCP and UDP are those of
// gVisor's netstack.
//
// A gateway parses what guests send, so it runs in a process of its own and without privileges. It lives as long
// as its port on the switch does, with or without an agent. It has no state that a checkpoint would need: after
// a restart, guests keep their addresses, and their open connections are reset.
package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"fermata/nodeagent/internal/hostport"
	"fermata/protocol/subnet"
)

const (
	nicID tcpip.NICID = 1
	// window bounds each buffer of a TCP connection. It is half of a card's queue in the switch, so that one
	// connection cannot overflow that.
	window = 512 << 10
)

// Config configures a Gateway.
type Config struct {
	Network subnet.Network   // required
	Others  []subnet.Network // of the cluster; a guest gets the names of those on which it has a card
	Allow   []Rule           // where NAT may lead

	Wire     io.ReadWriteCloser // required: to the switch, one frame for each call
	Control  net.Listener       // required: for Dial
	Forwards []net.Listener     // one for each of Network.Forwards
	SitePort net.Listener       // at which the batch job of the guests waits for them; nil: they have none

	// Resolve looks up a name outside the cluster, which then has only IPv4 addresses. Default: the node's hosts file
	// and name servers, for all types of records.
	Resolve func(ctx context.Context, name string) ([]netip.Addr, error)
}

// Gateway is the gateway of one network on one node.
type Gateway struct {
	cfg       Config
	address   netip.Addr
	forwarder netip.Addr // invalid if a card has it
	byMAC     map[[6]byte]subnet.Host
	byAddress map[netip.Addr]subnet.Host
	quotas    map[netip.Addr]*quota
	resolver  resolver

	clock tcpip.Clock // of the stack; nil: real time
	stack *stack.Stack
	link  *link

	portTurn atomic.Uint32 // see forwardedPort

	mu      sync.Mutex
	ending  bool // guarded by mu
	workers sync.WaitGroup
}

// slots bounds how many things of one kind go on at once.
type slots chan struct{}

func (s slots) take() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

func (s slots) free() { <-s }

// New returns a gateway, which owns the wire and the listeners once Run is called.
func New(cfg Config) (*Gateway, error) {
	if !cfg.Network.Prefix.Addr().Is4() || len(cfg.Forwards) != len(cfg.Network.Forwards) {
		return nil, errors.New("gateway: want an IPv4 subnet, and a listener for each forwarded port")
	}
	g := &Gateway{
		cfg: cfg, address: subnet.Gateway(cfg.Network.Prefix), forwarder: subnet.Forwarder(cfg.Network.Prefix),
		byMAC: map[[6]byte]subnet.Host{}, byAddress: map[netip.Addr]subnet.Host{}, quotas: map[netip.Addr]*quota{},
		resolver: nodeResolver{
			hosts: &hostsFile{path: "/etc/hosts"}, resolvConf: "/etc/resolv.conf", port: strconv.Itoa(dnsPort),
		},
	}
	g.portTurn.Store(rand.Uint32()) // restored guests remember the connections of an earlier gateway
	if cfg.Resolve != nil {
		g.resolver = addressResolver(cfg.Resolve)
	}
	for _, h := range cfg.Network.Hosts {
		g.byMAC[h.MAC], g.byAddress[h.Address], g.quotas[h.Address] = h, h, newQuota()
	}
	if _, taken := g.byAddress[g.forwarder]; taken && len(cfg.Forwards) == 0 {
		g.forwarder = netip.Addr{}
	}
	return g, nil
}

// Run serves until ctx ends or the switch closes the wire. Neither is an error.
func (g *Gateway) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	g.stack = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol},
		Clock:              g.clock,
	})
	defer func() {
		cancel()
		g.mu.Lock()
		g.ending = true
		g.mu.Unlock()
		g.workers.Wait()
		g.stack.Destroy()
	}()
	g.closeWith(ctx, g.cfg.Wire)
	g.closeWith(ctx, g.cfg.Control)
	for _, l := range g.cfg.Forwards {
		g.closeWith(ctx, l)
	}
	if err := errors.Join(g.configure(), g.startDNS(ctx), g.startNAT(ctx), g.startSitePort(ctx)); err != nil {
		return fmt.Errorf("gateway: %w", err)
	}
	g.spawn(func() { g.accept(ctx, g.cfg.Control, g.serveDial) })
	for i, l := range g.cfg.Forwards {
		g.spawn(func() { g.accept(ctx, l, g.forwardTo(g.cfg.Network.Forwards[i].To)) })
	}
	g.readFrames()
	return nil
}

// spawn runs work in a goroutine that Run waits for. It returns false, and does nothing, if Run is ending.
func (g *Gateway) spawn(work func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.ending {
		g.workers.Go(work)
	}
	return !g.ending
}

func (g *Gateway) closeWith(ctx context.Context, c io.Closer) {
	g.spawn(func() {
		<-ctx.Done()
		_ = c.Close() // it buffers nothing
	})
}

// configure gives the stack its card and its addresses.
func (g *Gateway) configure() error {
	g.link = newLink(g)
	sack := tcpip.TCPSACKEnabled(true)
	// RACK takes the pauses of a guest for losses. Fast retransmission is enough on a wire that keeps the order.
	recovery := tcpip.TCPRecovery(0)
	// A guest may be paused for any time, also with data on the way. If it has lost a connection, it says so.
	retries := tcpip.TCPMaxRetriesOption(math.MaxUint32)
	errs := []error{
		asError(g.stack.CreateNIC(nicID, g.link)),
		asError(g.stack.SetPortRange(hostport.Last+1, math.MaxUint16)),
		asError(g.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &sack)),
		asError(g.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &recovery)),
		asError(g.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &retries)),
		asError(g.stack.SetTransportProtocolOption(tcp.ProtocolNumber,
			&tcpip.TCPSendBufferSizeRangeOption{Min: tcp.MinBufferSize, Default: window, Max: window})),
		asError(g.stack.SetTransportProtocolOption(tcp.ProtocolNumber,
			&tcpip.TCPReceiveBufferSizeRangeOption{Min: tcp.MinBufferSize, Default: window, Max: window})),
	}
	for _, a := range []netip.Addr{g.address, g.forwarder} {
		if !a.IsValid() {
			continue
		}
		own := tcpip.ProtocolAddress{Protocol: ipv4.ProtocolNumber, AddressWithPrefix: toStack(a).WithPrefix()}
		errs = append(errs, asError(g.stack.AddProtocolAddress(nicID, own, stack.AddressProperties{})))
	}
	g.stack.SetRouteTable([]tcpip.Route{{Destination: header.IPv4EmptySubnet, NIC: nicID}})
	return errors.Join(errs...)
}

func asError(err tcpip.Error) error {
	if err == nil {
		return nil
	}
	return errors.New(err.String())
}

func toStack(a netip.Addr) tcpip.Address   { return tcpip.AddrFrom4(a.As4()) }
func fromStack(a tcpip.Address) netip.Addr { return netip.AddrFrom4(a.As4()) }

func fullAddress(a netip.Addr, port uint16) tcpip.FullAddress {
	return tcpip.FullAddress{NIC: nicID, Addr: toStack(a), Port: port}
}
