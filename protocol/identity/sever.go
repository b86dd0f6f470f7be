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

// hearingTime is how long a caller that was revoked before it connected stays connected. gRPC connects for a call, so
// that call is refused with the reason well within this time.
const hearingTime = 2 * time.Second

// severingCredentials closes a connection within two seconds after the certificate at its other end is revoked. That
// also ends calls that neither send nor receive, such as an idle login.
type severingCredentials struct {
	credentials.TransportCredentials
	id *Identity
}

// ServerHandshake implements credentials.TransportCredentials.
func (c severingCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return conn, info, err
	}
	// A caller that is revoked already can begin no call, and may stay to hear why. It must not stay for good: only
	// with a new connection does it present a new certificate.
	var spared time.Duration
	if c.id.CheckRevoked(chainOf(info)...) != nil {
		spared = hearingTime
	}
	return c.watched(conn, raw, info, spared), info, nil
}

// ClientHandshake implements credentials.TransportCredentials.
func (c severingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err == nil {
		conn = c.watched(conn, raw, info, 0)
	}
	return conn, info, err
}

// Clone implements credentials.TransportCredentials.
func (c severingCredentials) Clone() credentials.TransportCredentials {
	return severingCredentials{c.TransportCredentials.Clone(), c.id}
}

func (c severingCredentials) watched(conn, raw net.Conn, info credentials.AuthInfo, spared time.Duration) net.Conn {
	// Closing raw does not wait for the other end. gRPC notices it, and closes conn.
	end := func() { _ = raw.Close() }
	return &watchedConn{conn, c.id.watch(&connection{chainOf(info), time.Now().Add(spared), end})}
}

type watchedConn struct {
	net.Conn
	release func()
}

// Close implements net.Conn.
func (c *watchedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// connections are the open connections of an Identity.
type connections struct {
	mu    sync.Mutex
	all   map[*connection]bool // guarded by mu
	timer *time.Timer          // runs while there are any; guarded by mu
}

// connection is immutable.
type connection struct {
	chain       []*x509.Certificate // of the other end
	sparedUntil time.Time
	end         func()
}

// AfterRevocation calls end once, within two seconds after i learns that a certificate of a chain is revoked. It is for
// connections that gRPC does not carry. end must not block. The caller must call release when the connection has ended.
func (i *Identity) AfterRevocation(chain []*x509.Certificate, end func()) (release func()) {
	return i.watch(&connection{chain: chain, end: end})
}

func (i *Identity) watch(c *connection) (release func()) {
	i.open.mu.Lock()
	defer i.open.mu.Unlock()
	if len(i.open.all) == 0 {
		i.open.all, i.open.timer = map[*connection]bool{}, time.AfterFunc(lookEvery, i.sever)
	}
	i.open.all[c] = true
	return func() { i.open.remove(c) }
}

// remove reports whether c was still watched.
func (o *connections) remove(c *connection) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	watched := o.all[c]
	if delete(o.all, c); len(o.all) == 0 {
		o.timer.Stop()
	}
	return watched
}

func (i *Identity) sever() {
	list, now := i.Revocations(), time.Now()
	i.open.mu.Lock()
	all := slices.Collect(maps.Keys(i.open.all))
	if len(all) > 0 {
		i.open.timer.Reset(lookEvery)
	}
	i.open.mu.Unlock()
	for _, c := range all {
		if now.After(c.sparedUntil) && list.Check(c.chain...) != nil && i.open.remove(c) {
			c.end()
		}
	}
}
