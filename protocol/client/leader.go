package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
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

// link is a connection to one coordinator.
type link struct {
	*grpc.ClientConn
	broken atomic.Bool // a call has failed because of the connection
}

// leader is a grpc.ClientConnInterface that passes each call to the coordinator that led last.
type leader struct {
	config      Config
	credentials []grpc.DialOption

	mu     sync.Mutex
	links  []*link // the last one gets new calls, and the others may still carry streams; guarded by mu
	closed bool    // guarded by mu
}

func dialLeader(ctx context.Context, config Config) (*leader, error) {
	if err := config.Check(); err != nil {
		return nil, err
	}
	credentials, err := config.credentials()
	if err != nil {
		return nil, err
	}
	config.Addresses = slices.Clone(config.Addresses)
	l := &leader{config: config, credentials: credentials}
	var first *link
	if len(config.Addresses) == 1 {
		first, err = l.open(config.Addresses[0])
	} else {
		first, err = l.find(ctx)
	}
	if err != nil {
		return nil, err
	}
	l.links = []*link{first}
	return l, nil
}

func (l *leader) close() error {
	l.mu.Lock()
	links, again := l.links, l.closed
	l.closed = true
	l.mu.Unlock()
	if again {
		return nil
	}
	var errs []error
	for _, to := range links {
		errs = append(errs, to.Close())
	}
	return errors.Join(errs...)
}

func (l *leader) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	to, err := l.present(ctx)
	if err != nil {
		return err
	}
	if _, set := ctx.Deadline(); !set {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	return to.Invoke(ctx, method, req, reply, opts...)
}

func (l *leader) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (
	grpc.ClientStream, error,
) {
	to, err := l.present(ctx)
	if err != nil {
		return nil, err
	}
	return to.NewStream(ctx, desc, method, opts...)
}

// present returns the link for a new call. A link to the only coordinator stays, because gRPC connects it again.
func (l *leader) present(ctx context.Context) (*link, error) {
	l.mu.Lock()
	last, closed := l.links[len(l.links)-1], l.closed
	l.mu.Unlock()
	switch {
	case closed:
		return nil, errClosed
	case last.broken.Load() && len(l.config.Addresses) > 1:
		return l.replace(ctx, last)
	}
	return last, nil
}

var errClosed = fault.New(fault.Unavailable, "the client is closed")

// replace finds the leader, and returns the link that takes the place of old.
func (l *leader) replace(ctx context.Context, old *link) (*link, error) {
	next, err := l.find(ctx)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	last, closed := l.links[len(l.links)-1], l.closed
	wanted := !closed && (last == old || last.broken.Load())
	if wanted {
		l.links = append(l.links, next)
	}
	l.mu.Unlock()
	switch {
	case wanted:
		return next, nil
	case closed:
		return nil, errors.Join(errClosed, next.Close())
	}
	return last, next.Close() // another call was faster
}

func (l *leader) open(addr string) (*link, error) {
	to := &link{}
	opts := faultgrpc.ExplainedDialOptions(func(request any, broken error) error {
		to.broken.Store(true)
		message, _ := request.(proto.Message)
		problem, err := l.config.explain(addr, broken)
		return l.config.hinted(problem, message, err)
	})
	opts = append(opts, address.DialOption(addr),
		grpc.WithChainUnaryInterceptor(checkedText), grpc.WithChainStreamInterceptor(checkedStream))
	var err error
	if to.ClientConn, err = grpc.NewClient(address.Target, append(opts, l.credentials...)...); err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "coordinator %s", addr)
	}
	return to, nil
}

// find tries all addresses in turn until one answers a call, which only the leader does. It returns at once on an
// error that a retry cannot change, such as a refused certificate.
func (l *leader) find(ctx context.Context) (*link, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	again := time.NewTicker(probeInterval)
	defer again.Stop()
	said := make([]error, len(l.config.Addresses)) // the last error of each address
	for {
		for i, addr := range l.config.Addresses {
			to, err := l.probe(ctx, addr)
			if err == nil {
				return to, nil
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

func (l *leader) probe(ctx context.Context, addr string) (*link, error) {
	to, err := l.open(addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := api.NewOperatorClient(to).ListNodes(ctx, &api.ListNodesRequest{}); err != nil {
		return nil, errors.Join(err, to.Close())
	}
	return to, nil
}
