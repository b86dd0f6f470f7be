package remote

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
)

const (
	// callTimeout limits a call that is not a stream. The coordinator answers from
	// etcd, but it may have to wait for nodes that do not respond.
	callTimeout = 30 * time.Second

	// leaderTimeout limits the search for the leader. It must be longer than an
	// election, which takes the lease of the dead leader (at most 10 s) and a few
	// round trips.
	leaderTimeout = 20 * time.Second

	// probeTimeout limits the wait for one coordinator's answer during the search.
	probeTimeout = 3 * time.Second

	// probeInterval is the time between two rounds of asking all coordinators.
	probeInterval = 250 * time.Millisecond
)

// Conn is a connection to the leading coordinator.
type Conn struct {
	api.OperatorClient
	// findNext connects to the leader that has replaced the one of this connection.
	findNext func(context.Context) (*Conn, error)

	mu    sync.Mutex
	conns []*grpc.ClientConn // the connection, then those to later leaders for repeated requests; guarded by mu
}

// Close ends the connection and every call on it. The caller must no longer receive from a
// stream.
func (c *Conn) Close() error {
	c.mu.Lock()
	conns := c.conns
	c.mu.Unlock()
	var errs []error
	for _, conn := range conns {
		errs = append(errs, conn.Close())
	}
	return errors.Join(errs...)
}

// Dial connects to the leading coordinator. If t has several addresses, Dial tries them
// until the leader answers. If it has one, Dial returns at once, and the first call reports
// whether a coordinator listens there.
func Dial(ctx context.Context, t Target) (*Conn, error) {
	creds, err := credentialsOf(t)
	if err != nil {
		return nil, err
	}
	if len(t.Addresses) == 1 {
		return t.open(t.Addresses[0], creds)
	}
	return findLeader(ctx, t, creds)
}

func credentialsOf(t Target) ([]grpc.DialOption, error) {
	if t.Plaintext {
		return []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			// With TLS, the authority is the name in the certificate. Without it, gRPC
			// would use the address, but the path of a socket is not a valid authority.
			grpc.WithAuthority("coordinator"),
		}, nil
	}
	id, err := identity.Load(t.Files.Cert, t.Files.Key, t.Files.CA)
	if err != nil {
		return nil, t.missing(err)
	}
	return []grpc.DialOption{id.DialOption(identity.RoleCoordinator, "")}, nil
}

func (t Target) open(addr string, creds []grpc.DialOption) (*Conn, error) {
	opts := append(faultgrpc.ExplainedDialOptions(func(request any, broken error) error { return t.explain(addr, request, broken) }),
		address.DialOption(addr),
		grpc.WithChainUnaryInterceptor(checkedText, withDeadline),
		grpc.WithChainStreamInterceptor(checkedStream))
	opts = append(opts, creds...)
	conn, err := grpc.NewClient(address.Target, opts...)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "coordinator %s", addr)
	}
	return &Conn{
		OperatorClient: api.NewOperatorClient(conn), conns: []*grpc.ClientConn{conn},
		findNext: func(ctx context.Context) (*Conn, error) { return findLeader(ctx, t, creds) },
	}, nil
}

func withDeadline(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if _, set := ctx.Deadline(); !set {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

// findLeader tries all addresses in turn until one answers a call, which only the leader
// does. It returns at once on an error that a retry cannot change, such as a refused
// certificate.
func findLeader(ctx context.Context, t Target, creds []grpc.DialOption) (*Conn, error) {
	addrs := t.Addresses
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	again := time.NewTicker(probeInterval)
	defer again.Stop()
	said := make([]error, len(addrs)) // the last error of each address
	for {
		for i, addr := range addrs {
			conn, err := t.probe(ctx, addr, creds)
			if err == nil {
				return conn, nil
			}
			if ctx.Err() != nil && said[i] != nil {
				continue // the time is up, so the earlier error says more
			}
			said[i] = fmt.Errorf("coordinator %s: %w", addr, err)
			if !passing(fault.ClassOf(err)) {
				return nil, said[i]
			}
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, fault.Wrap(fault.Unavailable, errors.Join(said...), "no coordinator leads")
		}
	}
}

// passing reports whether a coordinator that returns an error of class c may soon lead.
func passing(c fault.Class) bool {
	switch c {
	case fault.Unavailable, fault.Unknown, fault.Stale, fault.Busy, fault.Deadline, fault.Aborted:
		return true
	default:
		return false
	}
}

func (t Target) probe(ctx context.Context, addr string, creds []grpc.DialOption) (*Conn, error) {
	conn, err := t.open(addr, creds)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := conn.ListNodes(ctx, &api.ListNodesRequest{}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
