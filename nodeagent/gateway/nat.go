package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"fermata/internal/tcpend"
)

const (
	// natWindow bounds each buffer of a TCP connection through NAT.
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

// admit returns the destination of a new connection, and the quota of its card; nil if it is refused.
func (g *Gateway) admit(id stack.TransportEndpointID) (netip.AddrPort, *quota) {
	to, q := netip.AddrPortFrom(fromStack(id.LocalAddress), id.LocalPort), g.quotas[fromStack(id.RemoteAddress)]
	// The switch exempts the gateway's own address from the policy, so that must never lead outside.
	if g.cfg.Network.Prefix.Contains(to.Addr()) {
		return to, nil
	}
	var err error
	remote := func(a netip.Addr) (is bool) {
		is, err = isRemote(a)
		return is
	}
	if Allowed(g.cfg.Allow, to, remote) {
		return to, q
	}
	if !q.countNoSocket(err) {
		q.count(&q.refusals.NotAllowed)
	}
	return to, nil
}

// translateTCP accepts the guest's connection only when the destination has, so the guest sees a refusal as one.
func (g *Gateway) translateTCP(ctx context.Context, r *tcp.ForwarderRequest) {
	to, q := g.admit(r.ID())
	if q == nil || !q.take(q.streams, &q.refusals.TCPLimit) {
		r.Complete(true)
		return
	}
	defer q.streams.free()
	dialer := net.Dialer{Timeout: connectBudget}
	conn, err := dialer.DialTCP(ctx, "tcp4", netip.AddrPort{}, to)
	if err != nil {
		q.countNoSocket(err)
		r.Complete(true)
		return
	}
	far := tcpend.New(conn)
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
	splice(ctx, newGuestConn(&events, endpoint, false), far)
}

// translateUDP must not wait. If it returns false, the guest is told that the port is unreachable.
func (g *Gateway) translateUDP(ctx context.Context, r *udp.ForwarderRequest) bool {
	to, q := g.admit(r.ID())
	if q == nil {
		return false
	}
	far, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		q.countNoSocket(err)
		return false
	}
	var events waiter.Queue
	endpoint, failure := r.CreateEndpoint(&events)
	if failure != nil {
		_ = far.Close() // nothing was sent
		return false
	}
	near := gonet.NewUDPConn(&events, endpoint)
	end := sync.OnceFunc(func() { _, _ = near.Close(), far.Close() }) // they buffer nothing
	used, remove := q.addFlow(end)
	started := g.spawn(func() {
		defer remove()
		relay(ctx, near, far, used, end)
	})
	if !started {
		end()
	}
	return started
}

// relay passes datagrams both ways, and calls used for each. It calls end, which closes a and b, when one side fails
// or both are idle.
func relay(ctx context.Context, a, b io.ReadWriter, used, end func()) {
	defer context.AfterFunc(ctx, end)()
	idle := time.AfterFunc(udpIdle, end)
	defer idle.Stop()
	pass := func(to, from io.ReadWriter) {
		defer end()
		buf := make([]byte, maxDatagram)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			idle.Reset(udpIdle)
			used()
			_, _ = to.Write(buf[:n]) // a datagram may get lost
		}
	}
	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}
