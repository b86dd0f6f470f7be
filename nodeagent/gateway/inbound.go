package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"fermata/internal/tcpend"
	"fermata/nodeagent/internal/gatewayctl"
	"fermata/protocol/wait"
)

// On the control socket, the agent sends the guest's address (4 bytes) and port (2 bytes, little-endian). The gateway
// answers with one of these bytes. After connected, the socket is the connection. A gateway may be older than its
// agent, so this never changes. Package gatewayctl has the other requests.
const (
	connected byte = iota
	refused
	unanswered

	requestBytes = 6
)

const (
	// DialBudget is how long a guest has to accept or refuse a connection.
	DialBudget = 10 * time.Second
	// maxAccepted bounds the connections of one listener. Further clients wait in its backlog. It is
	// what a coordinator relays to one cluster, so that published ports leave room for logins.
	maxAccepted = 2048
	acceptPause = 100 * time.Millisecond // after an error, such as a lack of descriptors
)

// Errors of Dial.
var (
	ErrRefused    = errors.New("connection refused")
	ErrUnanswered = errors.New("no answer")
)

// stream is a connection whose directions end separately.
type stream interface {
	net.Conn
	CloseWrite() error
}

// Dial asks the gateway at the other end of control for a connection to a guest. If it succeeds, control is that
// connection.
func Dial(ctx context.Context, control net.Conn, to netip.AddrPort) error {
	request, err := to.MarshalBinary()
	if err != nil {
		return err
	}
	var answer [1]byte
	err = wait.ForIO(ctx, control.SetDeadline, func() error {
		if _, err := control.Write(request); err != nil {
			return err
		}
		_, err := io.ReadFull(control, answer[:])
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("ask the gateway: %w", err)
	case answer[0] == refused:
		return ErrRefused
	case answer[0] != connected:
		return ErrUnanswered
	}
	return nil
}

// accept serves the clients of a listener until ctx ends.
func (g *Gateway) accept(ctx context.Context, l net.Listener, serve func(context.Context, stream)) {
	open := make(slots, maxAccepted)
	for {
		select {
		case open <- struct{}{}:
		case <-ctx.Done():
			return
		}
		conn, err := l.Accept()
		if err != nil {
			open.free()
			_ = wait.For(ctx, acceptPause) // the loop looks at ctx
			continue
		}
		client := conn.(stream)
		if tcp, is := conn.(*net.TCPConn); is {
			client = tcpend.New(tcp) // from here on, it is reset unless it ends well
		}
		end := func() { _ = client.Close() } // whoever wrote to it has seen the errors
		started := g.spawn(func() {
			defer open.free()
			defer end()
			defer context.AfterFunc(ctx, end)()
			serve(ctx, client)
		})
		if !started {
			end()
		}
	}
}

func (g *Gateway) serveDial(ctx context.Context, agent stream) {
	request := make([]byte, requestBytes)
	_, err := io.ReadFull(agent, request)
	if errors.Is(err, io.EOF) {
		_ = json.NewEncoder(agent).Encode(g.report()) // the agent may only have looked whether the gateway runs
		return
	}
	kind := string(request)
	framed := err == nil && (kind == gatewayctl.Framed || kind == gatewayctl.Forwarded || kind == gatewayctl.Datagrams)
	if framed {
		_, err = io.ReadFull(agent, request)
	}
	var to netip.AddrPort
	if err != nil || to.UnmarshalBinary(request) != nil {
		return
	}
	var port uint16
	switch kind {
	case gatewayctl.Datagrams:
		g.serveDatagrams(ctx, agent, to)
		return
	case gatewayctl.Forwarded:
		port = g.forwardedPort(tcp.ProtocolNumber, to)
	}
	guest, outcome := g.connect(ctx, netip.AddrPortFrom(g.address, port), to)
	_, _ = agent.Write([]byte{outcome}) // if the agent has gone, splice notices
	if framed {
		agent = gatewayctl.NewConn(agent)
	}
	if outcome == connected {
		splice(ctx, guest, endOf(agent))
	}
}

func (g *Gateway) forwardTo(to netip.AddrPort) func(context.Context, stream) {
	return func(ctx context.Context, client stream) {
		if guest, outcome := g.connect(ctx, netip.AddrPortFrom(g.forwarder, 0), to); outcome == connected {
			splice(ctx, guest, endOf(client))
		}
	}
}

func (g *Gateway) connect(ctx context.Context, from, to netip.AddrPort) (*guestConn, byte) {
	budget := DialBudget
	if from.Addr() == g.forwarder {
		budget = outsidePatience // the guest's answer may be held until a checkpoint; TCP gives up by itself
	}
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	guest, err := g.dialGuest(ctx, from, to)
	switch {
	case err == nil:
		return guest, connected
	case ctx.Err() != nil:
		return nil, unanswered
	default:
		return nil, refused
	}
}
