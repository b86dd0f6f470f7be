package link

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
)

// These options detect a peer that vanished without a reset within about ten seconds, whether
// the link is idle (keep-alive) or has data in flight (user timeout). The link then reconnects
// instead of waiting for TCP's default timeout of several minutes.
const (
	keepAliveIdle     = 4 * time.Second
	keepAliveInterval = 2 * time.Second
	keepAliveCount    = 3
	userTimeout       = 10 * time.Second
)

// Transport makes and accepts the connections of links, and authenticates the peers.
type Transport struct {
	Node string // this node

	// ServerTLS, ClientTLS and PeerName protect links by mutual TLS; see fabric.Config.
	// All are nil for bare TCP.
	ServerTLS *tls.Config
	PeerName  func(tls.ConnectionState) (string, error)
	ClientTLS func(node string) *tls.Config

	AfterRevocation func(chain []*x509.Certificate, end func()) (release func()) // see fabric.Config; may be nil
}

// watch ends conn if the peer's certificate is revoked before release is called. For the link, that is a reset: if the
// peer has another certificate, it continues without a loss.
func (t *Transport) watch(conn net.Conn) (release func()) {
	secure, ok := conn.(*tls.Conn)
	if !ok || t.AfterRevocation == nil {
		return func() {}
	}
	return t.AfterRevocation(secure.ConnectionState().PeerCertificates, func() { hangUp(conn) })
}

// dial connects to a peer and authenticates it.
func (t *Transport) dial(ctx context.Context, node, address string) (net.Conn, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("reach node %s: %w", node, err)
	}
	conn, err := t.dialed(ctx, raw, node)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("reach node %s: %w", node, err), raw.Close())
	}
	return conn, nil
}

func (t *Transport) dialed(ctx context.Context, raw net.Conn, node string) (net.Conn, error) {
	if err := tune(raw); err != nil {
		return nil, err
	}
	raw, err := newSocket(raw)
	if err != nil {
		return nil, err
	}
	if t.ClientTLS == nil {
		return raw, nil
	}
	conn := tls.Client(raw, t.ClientTLS(node))
	if err := handshake(ctx, conn); err != nil {
		return nil, err
	}
	return conn, nil
}

// accepted authenticates the node that has dialled and returns its name, which is empty on
// plaintext links.
func (t *Transport) accepted(ctx context.Context, raw net.Conn) (net.Conn, string, error) {
	if err := tune(raw); err != nil {
		return nil, "", err
	}
	raw, err := newSocket(raw)
	if err != nil {
		return nil, "", err
	}
	if t.ServerTLS == nil {
		return raw, "", nil
	}
	conn := tls.Server(raw, t.ServerTLS)
	if err := handshake(ctx, conn); err != nil {
		return nil, "", err
	}
	name, err := t.PeerName(conn.ConnectionState())
	if err != nil {
		return nil, "", fmt.Errorf("read the peer's name from its certificate: %w", err)
	}
	if name == "" {
		return nil, "", errors.New("the peer's certificate has no name")
	}
	return conn, name, nil
}

func handshake(ctx context.Context, conn *tls.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	return nil
}

// tune sets the TCP options that detect a vanished peer. Go sets TCP_NODELAY by default, which
// is right because the link batches its writes.
func tune(conn net.Conn) error {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil // the options exist only for TCP
	}
	if err := tcp.SetKeepAliveConfig(net.KeepAliveConfig{
		Enable: true, Idle: keepAliveIdle, Interval: keepAliveInterval, Count: keepAliveCount,
	}); err != nil {
		return fmt.Errorf("set keep-alive: %w", err)
	}
	if err := descriptor.With(tcp, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
	}); err != nil {
		return fmt.Errorf("set user timeout: %w", err)
	}
	return nil
}

// hangUp closes the network connection under conn. It skips the close message of TLS, which
// could block if the peer does not read.
func hangUp(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	_ = conn.Close() // an error does no harm: unacknowledged records are sent again
}
