package publish

import (
	"context"
	"net"
	"time"

	"fermata/cmd/internal/access"
	"fermata/internal/tcpend"
)

const (
	// connectTime is how long a silent guest has to accept a connection. Linux waits as long (tcp_syn_retries in tcp(7)).
	connectTime = 2 * time.Minute
	spliceBytes = 64 << 10 // for each direction of each connection
)

func (p *Ports) serveTCP(ctx context.Context, port Port, l *net.TCPListener) {
	failed := func(err error) { p.cfg.Failed(port.failure(err)) }
	err := access.Accept(ctx, l, failed, func(ctx context.Context, client *tcpend.Conn) error {
		if port.coordinator != "" {
			toCoordinator(ctx, client, port.coordinator)
			return nil
		}
		return p.calls.run(ctx, port.Guest, func(ctx context.Context) error { return p.toGuest(ctx, client, port) })
	})
	if err != nil {
		failed(err)
	}
}

// toGuest tries again only if the guest is silent. After other errors, a request could cross a rollback.
func (p *Ports) toGuest(ctx context.Context, client *tcpend.Conn, port Port) error {
	for begun := time.Now(); time.Since(begun) < connectTime; {
		switch guest, err := p.dial(ctx, port); {
		case err == nil:
			p.calls.reached.Add(1)
			if err := tcpend.Splice(ctx, guest, watched{client, &p.calls}, spliceBytes); err != nil && !access.IsLoss(err) {
				return err
			}
			return nil
		case access.IsRefusal(err, port.Target):
			client.Decline()
			return nil
		case !access.IsUnanswered(err):
			return err
		}
	}
	return nil
}

func (p *Ports) dial(ctx context.Context, port Port) (tcpend.End, error) {
	defer p.calls.takeTurn(ctx)()
	return access.DialForwarded(ctx, p.cfg.Operator, access.Guest{Cluster: p.cfg.Cluster, Name: port.Guest}, port.Target)
}

// watched is a client whose bytes count as activity.
type watched struct {
	tcpend.End
	calls *calls
}

func (w watched) Read(p []byte) (int, error) {
	n, err := w.End.Read(p)
	if n > 0 {
		w.calls.noteActivity()
	}
	return n, err
}

// toCoordinator leaves it to the client to report a failure, or to try another coordinator.
func toCoordinator(ctx context.Context, client *tcpend.Conn, address string) {
	if conn, err := new(net.Dialer).DialContext(ctx, TCP, address); err == nil {
		_ = tcpend.Splice(ctx, tcpend.New(conn.(*net.TCPConn)), client, spliceBytes)
	}
}
