package gateway

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"
)

const (
	// maxFlows bounds the TCP and UDP connections of one card through NAT, and natWindow each of their buffers.
	// Together they limit what a card can make the gateway keep to 64 MiB.
	maxFlows  = 256
	natWindow = 128 << 10
	// maxOpening bounds the TCP connections of all guests that are not established yet.
	maxOpening    = 1024
	connectBudget = 30 * time.Second
	udpIdle       = 2 * time.Minute // RFC 4787, REQ-5
	maxDatagram   = 1 << 16
)

func (g *Gateway) startNAT(ctx context.Context) error {
	if !g.cfg.Network.NAT {
		return nil
	}
	streams := tcp.NewForwarder(g.stack, natWindow, maxOpening, func(r *tcp.ForwarderRequest) {
		if !g.spawn(func() { g.translateTCP(ctx, r) }) {
			r.Complete(true)
		}
	})
	datagrams := udp.NewForwarder(g.stack, func(r *udp.ForwarderRequest) bool { return g.translateUDP(ctx, r) })
	g.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, streams.HandlePacket)
	g.stack.SetTransportProtocolHandler(udp.ProtocolNumber, datagrams.HandlePacket)
	// The stack takes packets for any address, and answers in its name.
	return errors.Join(asError(g.stack.SetPromiscuousMode(nicID, true)), asError(g.stack.SetSpoofing(nicID, true)))
}

// admit returns the destination of a new connection, and the slots of which it has taken one; nil if it is refused.
func (g *Gateway) admit(id stack.TransportEndpointID) (netip.AddrPort, slots) {
	to, flows := netip.AddrPortFrom(fromStack(id.LocalAddress), id.LocalPort), g.flows[fromStack(id.RemoteAddress)]
	// The switch exempts the gateway's own address from the policy, so that must never lead outside.
	if g.cfg.Network.Prefix.Contains(to.Addr()) || !Allowed(g.cfg.Allow, to, isRemote) || !flows.take() {
		return to, nil
	}
	return to, flows
}

// translateTCP accepts the guest's connection only when the destination has, so the guest sees a refusal as one.
func (g *Gateway) translateTCP(ctx context.Context, r *tcp.ForwarderRequest) {
	to, flows := g.admit(r.ID())
	if flows == nil {
		r.Complete(true)
		return
	}
	defer flows.free()
	dialer := net.Dialer{Timeout: connectBudget}
	far, err := dialer.DialTCP(ctx, "tcp4", netip.AddrPort{}, to)
	if err != nil {
		r.Complete(true)
		return
	}
	var events waiter.Queue
	abort := context.AfterFunc(ctx, g.stack.Close) // the handshake takes no context
	endpoint, failure := r.CreateEndpoint(&events)
	abort()
	r.Complete(failure != nil)
	if failure != nil {
		_ = far.Close() // nothing was sent
		return
	}
	endpoint.SocketOptions().SetSendBufferSize(natWindow, true)
	endpoint.SocketOptions().SetReceiveBufferSize(natWindow, true)
	endpoint.SocketOptions().SetKeepAlive(true) // a guest that has rebooted closes nothing
	idle := tcpip.KeepaliveIdleOption(udpIdle)
	_ = endpoint.SetSockOpt(&idle) // TCP knows this option
	splice(ctx, gonet.NewTCPConn(&events, endpoint), far)
}

// translateUDP must not wait. If it returns false, the guest is told that the port is unreachable.
func (g *Gateway) translateUDP(ctx context.Context, r *udp.ForwarderRequest) bool {
	to, flows := g.admit(r.ID())
	if flows == nil {
		return false
	}
	far, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		flows.free()
		return false
	}
	var events waiter.Queue
	endpoint, failure := r.CreateEndpoint(&events)
	started := failure == nil && g.spawn(func() {
		defer flows.free()
		relay(ctx, gonet.NewUDPConn(&events, endpoint), far)
	})
	if !started {
		flows.free()
		_ = far.Close() // nothing was sent
	}
	return started
}

// relay passes datagrams both ways until one side fails or both are idle, and closes them.
func relay(ctx context.Context, a, b net.Conn) {
	end := func() { _, _ = a.Close(), b.Close() } // they buffer nothing
	defer context.AfterFunc(ctx, end)()
	idle := time.AfterFunc(udpIdle, end)
	defer idle.Stop()
	pass := func(to, from net.Conn) {
		defer end()
		buf := make([]byte, maxDatagram)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			idle.Reset(udpIdle)
			_, _ = to.Write(buf[:n]) // a datagram may get lost
		}
	}
	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}
