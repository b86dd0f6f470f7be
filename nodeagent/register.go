package nodeagent

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/nodeagent/fencer"
	"fermata/nodeagent/wire"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
)

const (
	registerBudget = 3 * time.Second  // time limit of one registration
	registerRetry  = time.Second      // wait after a coordinator has not accepted the registration
	connectBudget  = 20 * time.Second // time limit of a connection's handshake; gRPC's default
)

// register registers the node with the leading coordinator and renews its lease until ctx ends,
// which is not an error.
func (a *Agent) register(ctx context.Context) error {
	if len(a.cfg.Coordinators) == 0 {
		<-ctx.Done()
		return nil
	}
	conns := make([]*grpc.ClientConn, 0, len(a.cfg.Coordinators))
	for _, addr := range a.cfg.Coordinators {
		conn, err := a.dialCoordinator(addr)
		if err != nil {
			return err
		}
		defer conn.Close()
		conns = append(conns, conn)
	}
	registered := false
	said := make([]string, len(conns)) // last error of each coordinator since the node was registered
	for next := 0; ; {
		wait := a.soonAfterStart(registerRetry)
		ttl, err := a.registerOnce(ctx, conns[next])
		switch {
		case err == nil:
			wait = ttl / 3
			if !registered {
				a.log.Info("registered", "coordinator", a.cfg.Coordinators[next])
			}
			clear(said)
		case ctx.Err() != nil:
			return nil
		default:
			if registered {
				a.log.Warn("lost the coordinator; guests keep running", "coordinator", a.cfg.Coordinators[next], "error", err)
			}
			if text := err.Error(); text != said[next] {
				a.notRegistered(a.cfg.Coordinators[next], err)
				said[next] = text
			}
			if next = (next + 1) % len(conns); wait < registerRetry {
				conns[next].ResetConnectBackoff()
			}
		}
		registered = err == nil
		a.awaitNews(ctx, wait)
		if ctx.Err() != nil {
			return nil
		}
	}
}

// soonAfterStart shortens a pause between two looks while a mortal agent is young. Its job waits for it, and starts the
// coordinator and the anchor at the same time.
func (a *Agent) soonAfterStart(pause time.Duration) time.Duration {
	if !a.cfg.Mortal {
		return pause
	}
	return min(pause, max(time.Since(a.begun)/20, 10*time.Millisecond))
}

// notRegistered logs why a coordinator did not accept the registration. A coordinator that does not
// lead or cannot be reached needs no repair as long as another one leads, so it is not a warning.
func (a *Agent) notRegistered(coordinator string, err error) {
	level := hclog.Warn
	if class := fault.ClassOf(err); class == fault.Unavailable || class == fault.Unknown {
		level = hclog.Info
	}
	a.log.Log(level, "not registered, trying again", "coordinator", coordinator, "error", err)
}

func (a *Agent) registerOnce(ctx context.Context, conn *grpc.ClientConn) (ttl time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, registerBudget)
	defer cancel()
	begun, asked := fencer.Now(), time.Now()
	info, err := a.Status(ctx)
	if err != nil {
		return 0, err
	}
	a.observer.Reported(info)
	reply, err := api.NewRegistryClient(conn).Register(ctx, &api.RegisterRequest{Node: info, NewestFences: a.host.NewestFences(), Revocations: a.offerRevocations()})
	if err != nil {
		return 0, err
	}
	ttl = time.Duration(reply.LeaseTtlMs) * time.Millisecond
	a.noteLease(asked.Add(ttl))
	if err := a.wire.Renew(wire.Renewal{Lease: fencer.Lease{Begun: begun, TTL: ttl}, Withheld: reply.GetWithheld()}); err != nil {
		a.log.Error("cannot apply the renewed lease; guests may be isolated", "error", err)
	}
	a.storage.LimitPackAge(time.Duration(reply.GetMaxPackAgeMs()) * time.Millisecond)
	a.order(reply.GetSuperseded())
	a.orderTrim(reply.GetTierKeeps())
	a.learnRevocations(reply.GetRevocations())
	return max(ttl, 3*registerRetry/10), nil
}

func (a *Agent) dialCoordinator(addr string) (*grpc.ClientConn, error) {
	creds := grpc.WithTransportCredentials(insecure.NewCredentials())
	if a.cfg.Identity != nil {
		creds = a.cfg.Identity.DialOption(identity.RoleCoordinator, "")
	}
	// By default, gRPC waits up to two minutes before it tries again. A coordinator that returns after a long time,
	// such as one that was revoked, would take the node for lost.
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: connectBudget}
	redial.Backoff.MaxDelay = registerRetry
	opts := append(faultgrpc.DialOptions(), creds, address.DialOption(addr), grpc.WithConnectParams(redial))
	conn, err := grpc.NewClient(address.Target, opts...)
	if err != nil {
		return nil, fmt.Errorf("coordinator address %q: %w", addr, err)
	}
	return conn, nil
}

// tell makes the node register now instead of at its next heartbeat, because something has happened
// that the coordinator should know. It does not block.
func (a *Agent) tell() {
	select {
	case a.news <- struct{}{}:
	default: // the node is about to register already
	}
}

// awaitNews returns when the node should register again: after wait, or earlier if there is news.
func (a *Agent) awaitNews(ctx context.Context, wait time.Duration) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-a.news:
	}
}
