package gateway

import (
	"context"
	"errors"
	"io"
	"math"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"fermata/internal/tcpend"
)

// A guest that reboots closes nothing, but it answers the next segment with a reset (RFC 9293, section 3.5.2). So the
// gateway probes idle connections. Silence proves nothing: the guest may be paused, or its answers held.
const (
	loginProbe   = 5 * time.Second
	outsideProbe = time.Minute
	// outsideSilence is how long a guest may be silent on a connection that leads outside. Its answers may be held
	// until the next checkpoint.
	outsideSilence = 24 * time.Hour
	// outsidePatience is that time for a connection that is being opened, or has been closed.
	outsidePatience = time.Hour
)

// guestConn is the end of a TCP connection that leads to a guest.
//
// Concurrency: one goroutine may read while another writes. Any may call Close.
type guestConn struct {
	*gonet.TCPConn
	endpoint tcpip.Endpoint
	events   *waiter.Queue

	writeEnded, closed atomic.Bool
}

// newGuestConn takes over an endpoint that has been connected. A login waits for a silent guest for ever.
func newGuestConn(events *waiter.Queue, endpoint tcpip.Endpoint, login bool) *guestConn {
	pause, limit := outsideProbe, tcpip.TCPUserTimeoutOption(outsideSilence)
	if login {
		pause, limit = loginProbe, 0
	}
	idle, interval := tcpip.KeepaliveIdleOption(pause), tcpip.KeepaliveIntervalOption(pause)
	// TCP knows these options.
	_, _, _ = endpoint.SetSockOpt(&idle), endpoint.SetSockOpt(&interval), endpoint.SetSockOpt(&limit)
	_ = endpoint.SetSockOptInt(tcpip.KeepaliveCountOption, math.MaxInt)
	endpoint.SocketOptions().SetKeepAlive(true)
	return &guestConn{TCPConn: gonet.NewTCPConn(events, endpoint), endpoint: endpoint, events: events}
}

// dialGuest connects from one of the gateway's addresses. The stack's own dialler hides the endpoint.
func (g *Gateway) dialGuest(ctx context.Context, from, to netip.AddrPort) (*guestConn, error) {
	var events waiter.Queue
	endpoint, failure := g.stack.NewEndpoint(tcp.ProtocolNumber, ipv4.ProtocolNumber, &events)
	if failure != nil {
		return nil, asError(failure)
	}
	entry, answered := waiter.NewChannelEntry(waiter.WritableEvents)
	events.EventRegister(&entry)
	defer events.EventUnregister(&entry)
	endpoint.SocketOptions().SetReuseAddress(from.Port() != 0) // connections to other ports may have it, too
	if failure = endpoint.Bind(fullAddress(from.Addr(), from.Port())); failure == nil {
		failure = endpoint.Connect(fullAddress(to.Addr(), to.Port()))
	}
	if _, started := failure.(*tcpip.ErrConnectStarted); started {
		select {
		case <-answered:
			failure = endpoint.LastError()
		case <-ctx.Done():
			endpoint.Close()
			return nil, ctx.Err()
		}
	}
	switch failure.(type) {
	case nil, *tcpip.ErrConnectionReset, *tcpip.ErrAborted: // the guest may have accepted, spoken and gone already
		// A forwarded connection has a chosen port. Faults count its probes as hits, so those must be rare.
		return newGuestConn(&events, endpoint, from == netip.AddrPortFrom(g.address, 0)), nil
	default:
		endpoint.Close()
		return nil, asError(failure)
	}
}

func (c *guestConn) state() tcp.EndpointState { return tcp.EndpointState(c.endpoint.State()) }

func (c *guestConn) Read(p []byte) (int, error) {
	n, err := c.TCPConn.Read(p)
	// The stack reports an error once, and a write may have got it. Close discards what is unread.
	if errors.Is(err, io.EOF) && (c.state() == tcp.StateError || c.closed.Load()) {
		return n, syscall.ECONNRESET
	}
	return n, err
}

func (c *guestConn) CloseWrite() error {
	c.writeEnded.Store(true)
	return c.TCPConn.CloseWrite()
}

// Wait implements tcpend.End. A guest that has closed its socket resets a probe once it has forgotten the connection.
func (c *guestConn) Wait() error {
	entry, changed := waiter.NewChannelEntry(waiter.EventHUp | waiter.ReadableEvents)
	c.events.EventRegister(&entry)
	defer c.events.EventUnregister(&entry)
	for ; ; <-changed {
		switch state := c.state(); {
		case state == tcp.StateTimeWait, state == tcp.StateClose && c.writeEnded.Load():
			return nil
		case state == tcp.StateClose, state == tcp.StateError, c.closed.Load():
			return syscall.ECONNRESET
		}
	}
}

// Flush implements tcpend.End. It waits for a silent guest as long as the connection does.
func (c *guestConn) Flush(ctx context.Context) {
	// gVisor has no call that returns the unacknowledged bytes. So Flush shrinks the send buffer to one byte, and
	// the endpoint becomes writable only when the guest has acknowledged everything.
	c.endpoint.SocketOptions().SetSendBufferSize(1, true)
	tcpend.AwaitDelivery(ctx, func() bool {
		switch c.state() {
		case tcp.StateFinWait2, tcp.StateTimeWait, tcp.StateClose, tcp.StateError:
			return true
		default:
			return !c.writeEnded.Load() && c.endpoint.Readiness(waiter.WritableEvents)&waiter.WritableEvents != 0
		}
	})
}

// Close implements tcpend.End. After CloseWrite, the guest gets a reset only if it goes on sending.
func (c *guestConn) Close() error {
	switch {
	case c.closed.Swap(true):
		return nil
	case c.writeEnded.Load():
		limit := tcpip.TCPUserTimeoutOption(outsidePatience) // the stack delivers the rest, and nobody else ends that
		_ = c.endpoint.SetSockOpt(&limit)                    // TCP knows this option
	default:
		c.endpoint.Abort()
	}
	return c.TCPConn.Close()
}
