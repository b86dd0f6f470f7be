package identity

import (
	"context"
	"crypto/x509"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
)

// severingCredentials closes a connection within two seconds after the certificate at its other end is revoked. That
// also ends calls that neither send nor receive, such as an idle login.
type severingCredentials struct {
	credentials.TransportCredentials
	id *Identity
}

// ServerHandshake implements credentials.TransportCredentials.
func (c severingCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	// A caller that is revoked already can begin no call. It stays connected to hear why.
	if err == nil && c.id.CheckRevoked(chainOf(info)...) == nil {
		conn = c.id.watch(conn, raw, chainOf(info))
	}
	return conn, info, err
}

// ClientHandshake implements credentials.TransportCredentials.
func (c severingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err == nil {
		conn = c.id.watch(conn, raw, chainOf(info))
	}
	return conn, info, err
}

// Clone implements credentials.TransportCredentials.
func (c severingCredentials) Clone() credentials.TransportCredentials {
	return severingCredentials{c.TransportCredentials.Clone(), c.id}
}

// connections are the open connections of an Identity.
type connections struct {
	mu    sync.Mutex
	all   map[*watchedConn]bool // guarded by mu
	timer *time.Timer           // runs while there are any; guarded by mu
}

type watchedConn struct {
	net.Conn
	raw   net.Conn // closing it does not wait for the other end
	chain []*x509.Certificate
	in    *connections
}

// Close implements net.Conn.
func (c *watchedConn) Close() error {
	c.in.mu.Lock()
	if delete(c.in.all, c); len(c.in.all) == 0 {
		c.in.timer.Stop()
	}
	c.in.mu.Unlock()
	return c.Conn.Close()
}

func (i *Identity) watch(conn, raw net.Conn, chain []*x509.Certificate) net.Conn {
	c := &watchedConn{Conn: conn, raw: raw, chain: chain, in: &i.open}
	i.open.mu.Lock()
	defer i.open.mu.Unlock()
	if len(i.open.all) == 0 {
		i.open.all, i.open.timer = map[*watchedConn]bool{}, time.AfterFunc(lookEvery, i.sever)
	}
	i.open.all[c] = true
	return c
}

func (i *Identity) sever() {
	list := i.Revocations()
	i.open.mu.Lock()
	all := slices.Collect(maps.Keys(i.open.all))
	if len(all) > 0 {
		i.open.timer.Reset(lookEvery)
	}
	i.open.mu.Unlock()
	for _, c := range all {
		if list.Check(c.chain...) != nil {
			_ = c.raw.Close() // gRPC notices it, and closes c
		}
	}
}
