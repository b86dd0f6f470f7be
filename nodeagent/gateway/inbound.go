package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/protocol/wait"
)

// On the control socket, the agent sends the guest's address (4 bytes) and port (2 bytes, little-endian). The gateway
// answers with one of these bytes. After connected, the socket is the connection. A gateway may be older than its
// agent, so this never changes.
const (
	connected byte = iota
	refused
	unanswered

	requestBytes = 6
)

const (
	// DialBudget is how long a guest has to accept or refuse a connection.
	DialBudget = 10 * time.Second
	// maxAccepted bounds the connections of one listener. Further clients wait in its backlog.
	maxAccepted = 1024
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
		client, err := l.Accept()
		if err != nil {
			open.free()
			_ = wait.For(ctx, acceptPause) // the loop looks at ctx
			continue
		}
		end := func() { _ = client.Close() } // whoever wrote to it has seen the errors
		started := g.spawn(func() {
			defer open.free()
			defer end()
			defer context.AfterFunc(ctx, end)()
			serve(ctx, client.(stream))
		})
		if !started {
			end()
		}
	}
}

func (g *Gateway) serveDial(ctx context.Context, agent stream) {
	request := make([]byte, requestBytes)
	var to netip.AddrPort
	if _, err := io.ReadFull(agent, request); err != nil || to.UnmarshalBinary(request) != nil {
		return // the agent has only looked whether the gateway runs
	}
	guest, outcome := g.connect(ctx, g.address, to)
	_, _ = agent.Write([]byte{outcome}) // if the agent has gone, splice notices
	if outcome == connected {
		splice(ctx, guest, agent)
	}
}

func (g *Gateway) forwardTo(to netip.AddrPort) func(context.Context, stream) {
	return func(ctx context.Context, client stream) {
		if guest, outcome := g.connect(ctx, g.forwarder, to); outcome == connected {
			splice(ctx, guest, client)
		}
	}
}

func (g *Gateway) connect(ctx context.Context, from netip.Addr, to netip.AddrPort) (stream, byte) {
	budget := DialBudget
	if from == g.forwarder {
		budget = time.Hour // the guest's answer may be held until a checkpoint; TCP gives up by itself
	}
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	guest, err := gonet.DialTCPWithBind(
		ctx, g.stack, fullAddress(from, 0), fullAddress(to.Addr(), to.Port()), ipv4.ProtocolNumber)
	switch {
	case err == nil:
		return guest, connected
	case ctx.Err() != nil:
		return nil, unanswered
	default:
		return nil, refused
	}
}

// splice copies both ways until both directions have ended or one has failed, and closes the streams.
func splice(ctx context.Context, a, b stream) {
	end := func() { _, _ = a.Close(), b.Close() } // there is nobody to tell
	defer end()
	defer context.AfterFunc(ctx, end)()
	pass := func(to, from stream) {
		if _, err := io.Copy(to, from); err != nil || to.CloseWrite() != nil {
			end()
		}
	}
	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}
