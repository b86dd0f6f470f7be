package access

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"fermata/internal/tcpend"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
)

// Ports leads to the TCP ports of a guest. Those on its loopback addresses share one login, which it renews when that
// has ended.
//
// Concurrency: safe for use by several goroutines.
type Ports struct {
	op    api.OperatorClient
	guest Guest
	user  string

	logins  singleflight.Group
	session atomic.Pointer[Session] // the latest
}

// NewPorts returns Ports that log in as user, if they have to; see Login.
func NewPorts(op api.OperatorClient, g Guest, user string) *Ports {
	return &Ports{op: op, guest: g, user: user}
}

// Check returns an error if the guest does not run, has no gateway, or refuses the login that one of the forwards
// needs. It calls loggingIn before that login, which ends soon after ctx. It leaves the ports alone, whose services may
// start later.
func (p *Ports) Check(ctx context.Context, forwards []Forward, loggingIn func()) error {
	var port uint16
	for _, f := range forwards {
		if f.Loopback != "" {
			loggingIn()
			_, err := p.login(ctx)
			return err
		}
		port = f.Port
	}
	if !p.guest.lacksGateway(ctx, p.op) { // otherwise its node explains why no port can be reached
		port = 0
	}
	trial, err := Dial(ctx, p.op, p.guest, port)
	if err != nil {
		return err
	}
	return trial.Close()
}

// Close logs out. All other calls must have returned.
func (p *Ports) Close() error {
	if s := p.session.Load(); s != nil {
		return s.Close()
	}
	return nil
}

func (p *Ports) dial(ctx context.Context, f Forward) (tcpend.End, error) {
	if f.Loopback != "" {
		return p.dialLoopback(ctx, f)
	}
	conn, err := DialForwarded(ctx, p.op, p.guest, f.Port)
	switch {
	case err == nil:
		return conn, nil
	case IsRefusal(err, f.Port):
		f.Loopback = "localhost"
		return nil, fault.WithHint(err, "if the service listens only on the guest's loopback address, forward "+f.String())
	default:
		return nil, err
	}
}

// DialForwarded connects to a TCP port of a guest's card. Faults that name the host strike the connection.
func DialForwarded(ctx context.Context, op api.OperatorClient, g Guest, port uint16) (tcpend.End, error) {
	target := &api.AttachTarget{Cluster: g.Cluster, Guest: g.Name, Port: uint32(port), Forwarded: true}
	conn, err := attach.Dial(ctx, op, target)
	if err != nil {
		return nil, err
	}
	return callEnd{conn}, nil
}

// IsRefusal reports whether the guest has refused a port. Only the text tells that from a daemon that is down.
func IsRefusal(err error, port uint16) bool {
	return strings.Contains(err.Error(), fmt.Sprint("port ", port)) && strings.HasSuffix(err.Error(), "connection refused")
}

// IsLoss reports whether a connection has ended because the guest has reset it, or was itself reset, stopped or rolled
// back. The death of a gateway looks the same.
func IsLoss(err error) bool {
	return fault.ClassOf(err) == fault.Aborted || strings.Contains(err.Error(), "has reset the connection") ||
		strings.Contains(err.Error(), "has rebooted or was reset")
}

// IsUnanswered reports whether the guest has neither accepted nor refused a connection in the time that it has.
func IsUnanswered(err error) bool { return strings.Contains(err.Error(), "): no answer within ") }

func (p *Ports) dialLoopback(ctx context.Context, f Forward) (tcpend.End, error) {
	for again := true; ; again = false {
		s, err := p.login(ctx)
		if err != nil {
			return nil, err
		}
		// The attempt may be the first to find that the guest has lost the login.
		if t, err := s.openTunnel(f.Loopback, f.Port); err == nil || !again || !s.hasEnded() {
			return t, err
		}
	}
}

// login returns a session that was alive just now. Callers at the same time share one attempt, and its failure.
func (p *Ports) login(ctx context.Context) (*Session, error) {
	_, err, _ := p.logins.Do("", func() (any, error) {
		if s := p.session.Load(); s != nil && !s.hasEnded() {
			return nil, nil
		}
		s, err := Login(ctx, p.op, p.guest, p.user)
		if err == nil {
			p.session.Store(s)
		}
		return nil, err
	})
	return p.session.Load(), err
}

// callEnd is a connection to a port of a guest's card, as a tcpend.End.
type callEnd struct{ *attach.Conn }

// Flush has the node end the call, because nothing else tells that the data have arrived.
func (c callEnd) Flush(ctx context.Context) {
	if c.MayAbort() { // otherwise the guest ends the call
		c.Abort(net.ErrClosed)
	}
	select {
	case <-c.Done():
	case <-ctx.Done():
	}
}
