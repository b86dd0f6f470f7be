package access

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"

	"golang.org/x/crypto/ssh"

	"fermata/internal/tcpend"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// tunnel is a TCP connection that the guest's sshd has made for a login, as a tcpend.End. SSH has no word for a reset:
// sshd takes the service's for the end of its output, and closes its socket in the ordinary way for ours. But the loss
// of the login, which the library reports as io.EOF, is an error here.
type tunnel struct {
	ssh.Channel
	session    *Session
	closed     chan struct{} // closed when sshd has closed the channel, or the login has ended
	writeEnded atomic.Bool
}

// openTunnel connects to a port of a host as the guest sees it. Only the end of the session interrupts it.
func (s *Session) openTunnel(host string, port uint16) (tcpend.End, error) {
	channel, requests, err := s.client.OpenChannel("direct-tcpip", ssh.Marshal(struct { // RFC 4254, section 7.2
		Host       string
		Port       uint32
		Origin     string
		OriginPort uint32
	}{Host: host, Port: uint32(port), Origin: defaultAddress}))
	switch refusal, refused := errors.AsType[*ssh.OpenChannelError](err); {
	case refused && refusal.Reason == ssh.ConnectionFailed:
		return nil, fault.New(fault.Unavailable, "the guest's sshd cannot connect: %s", text.Shown(refusal.Message))
	case refused:
		return nil, fault.WithHint(
			fault.New(fault.Denied, "the guest's sshd does not forward this port: %s", text.Shown(refusal.Message)),
			"see AllowTcpForwarding and PermitOpen in its sshd_config, or let the service listen on all addresses")
	case err != nil:
		return nil, cmp.Or(s.check(), err)
	}
	t := &tunnel{Channel: channel, session: s, closed: make(chan struct{})}
	go func() {
		defer close(t.closed)
		ssh.DiscardRequests(requests)
	}()
	return t, nil
}

func (t *tunnel) Read(p []byte) (int, error) {
	n, err := t.Channel.Read(p)
	if err != nil {
		err = cmp.Or(t.session.check(), err)
	}
	return n, err
}

func (t *tunnel) CloseWrite() error {
	t.writeEnded.Store(true)
	return t.Channel.CloseWrite()
}

func (t *tunnel) Wait() error {
	<-t.closed
	if err := t.session.check(); err != nil || t.writeEnded.Load() {
		return err
	}
	return fault.New(fault.Unknown, "the service has closed the connection before it had read all")
}

// Flush returns at once, because sshd writes what it has got before it obeys Close.
func (*tunnel) Flush(context.Context) {}
