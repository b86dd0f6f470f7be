// Package nodeconn connects to node agents. It keeps one connection per node between calls,
// and defines how a call is repeated when its answer is lost.
//
// The other end of a connection has proved that it is the agent of exactly that node. Every
// call of the Node service is idempotent (protocol/api), so a call without an answer is
// repeated, a bounded number of times, until the caller's deadline.
package nodeconn

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/protocol/timeline"
)

// redial sets how quickly a broken connection is replaced. A restarted agent must be found
// while a step still waits for it, not after gRPC's default of two minutes.
var redial = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
	MinConnectTimeout: 3 * time.Second,
}

// Pool holds the connections to the nodes.
//
// Concurrency: safe for use by several goroutines.
type Pool struct {
	identity *identity.Identity // immutable; nil: plain text
	traced   bool               // see Trace

	mu     sync.Mutex
	conns  map[string]*nodeConn // by node name; guarded by mu
	closed bool                 // guarded by mu
}

type nodeConn struct {
	address string
	conn    *grpc.ClientConn
}

// New returns an empty pool. With a nil identity, connections use plain text, and Client
// accepts only loopback addresses and unix sockets.
func New(id *identity.Identity) *Pool {
	return &Pool{identity: id, conns: make(map[string]*nodeConn)}
}

// Trace makes calls continue the trace of their operation. Call it before Client.
func (p *Pool) Trace() { p.traced = true }

// Client returns a client for a node without waiting for a connection. A node that has
// moved to another address gets a new connection. The outcome of calls in flight on the old
// one is then unknown.
func (p *Pool) Client(name, at string) (api.NodeClient, error) {
	conn, err := p.Conn(name, at)
	if err != nil {
		return nil, err
	}
	return api.NewNodeClient(conn), nil
}

// Conn is like Client, for the other services of an agent.
func (p *Pool) Conn(name, at string) (grpc.ClientConnInterface, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fault.New(fault.Unavailable, "reach node %s: the coordinator is shutting down", name)
	}
	old := p.conns[name]
	if old != nil && old.address == at {
		return old.conn, nil
	}
	conn, err := p.dial(name, at)
	if err != nil {
		return nil, err
	}
	if old != nil {
		// Nobody uses the old address any more, so an error of Close does not matter.
		_ = old.conn.Close()
	}
	p.conns[name] = &nodeConn{address: at, conn: conn}
	return conn, nil
}

func (p *Pool) dial(name, at string) (*grpc.ClientConn, error) {
	opts := append(faultgrpc.ExplainedDialOptions(func(_ any, broken error) error { return explain(at, broken) }),
		grpc.WithConnectParams(redial),
		// This package decides about retries, by error class. Ignore service
		// configurations, which DNS could supply.
		grpc.WithDisableServiceConfig(),
	)
	if p.traced {
		opts = append(opts, timeline.DialOptions()...)
	}
	if p.identity != nil {
		opts = append(opts, p.identity.DialOption(identity.RoleAgent, name))
	} else {
		if err := identity.PlaintextAllowed(at); err != nil {
			return nil, fault.Wrap(fault.Denied, err, "reach node %s", name)
		}
		opts = append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	conn, err := grpc.NewClient(address.Target, append(opts, address.DialOption(at))...)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "reach node %s at %s", name, at)
	}
	return conn, nil
}

// explain describes what happened to the connection of a call. Callers add the node and the
// purpose of the call.
func explain(at string, broken error) error {
	if class := fault.ClassOf(broken); class != fault.Unavailable {
		return fault.Wrap(class, broken, "lost the connection to it at %s", at)
	}
	return fault.Wrap(fault.Unavailable, broken, "cannot reach it at %s", at)
}

// Close closes all connections.
func (p *Pool) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var errs []error
	for name, c := range p.conns {
		if err := c.conn.Close(); err != nil {
			errs = append(errs, fmt.Errorf("close connection to node %s: %w", name, err))
		}
	}
	clear(p.conns)
	return errors.Join(errs...)
}
