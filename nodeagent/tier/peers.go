package tier

import (
	"context"
	"errors"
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
)

// silence is how long another node may take for one chunk. The guests' pre-images and held frames pile up meanwhile.
const silence = 10 * time.Second

var errSilent = fault.New(fault.Unavailable, "no answer for %s", silence)

// window lets many chunks be in flight. A fixed one also spares the pings by which gRPC would estimate it.
const window = 4 << 20

// peers holds the connections to other agents.
//
// Concurrency: safe for use by several goroutines.
type peers struct {
	identity *identity.Identity // immutable; nil: plain text

	mu    sync.Mutex
	conns map[peer]*grpc.ClientConn // guarded by mu; gRPC lets one go idle that is not used
}

type peer struct{ node, address string }

func newPeers(id *identity.Identity) *peers {
	return &peers{identity: id, conns: map[peer]*grpc.ClientConn{}}
}

func (p *peers) client(to peer) (api.PartnerClient, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if conn := p.conns[to]; conn != nil {
		return api.NewPartnerClient(conn), nil
	}
	creds := grpc.WithTransportCredentials(insecure.NewCredentials())
	if p.identity != nil {
		creds = p.identity.DialOption(identity.RoleAgent, to.node)
	} else if err := identity.PlaintextAllowed(to.address); err != nil {
		return nil, fault.Wrap(fault.Denied, err, "")
	}
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: silence}
	redial.Backoff.BaseDelay, redial.Backoff.MaxDelay = 100*time.Millisecond, time.Second
	conn, err := grpc.NewClient(address.Target, append(faultgrpc.DialOptions(), creds, address.DialOption(to.address),
		grpc.WithDisableServiceConfig(), grpc.WithConnectParams(redial),
		grpc.WithInitialWindowSize(window), grpc.WithInitialConnWindowSize(window))...)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "address %q", to.address)
	}
	p.conns[to] = conn
	return api.NewPartnerClient(conn), nil
}

func (p *peers) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var errs []error
	for _, conn := range p.conns {
		errs = append(errs, conn.Close())
	}
	clear(p.conns)
	return errors.Join(errs...)
}

// call calls another agent, and gives up if work does not call alive for too long.
func (p *peers) call(
	ctx context.Context, to peer, work func(ctx context.Context, c api.PartnerClient, alive func()) error,
) error {
	client, err := p.client(to)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(silence, func() { cancel(errSilent) })
	defer timer.Stop()
	if err = work(ctx, client, func() { timer.Reset(silence) }); err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
