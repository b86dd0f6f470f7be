package daemon

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/coordinator"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/nodeagent"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// startCheck is a part of --check that a daemon runs while it starts.
//
// What a daemon tries anyway has none, because it reports that itself: its settings, its certificate, its ports, QEMU,
// ptrace, etcd and the coordinators. A second try would collide with the first, or blame a machine that is still
// booting. Nor is the repository's key read again, since it may come from a pipe or a command that works once.
type startCheck func(context.Context, *checks)

// warnAtStart logs the problems that the checks find, until stop is called. Neither waits for a check, and no check
// waits for another: one that hangs in a file system ends with the process.
func warnAtStart(ctx context.Context, log hclog.Logger, all []startCheck) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan checks, len(all)) // so that no check waits for the log
	for _, check := range all {
		go func() {
			var c checks
			check(ctx, &c)
			outcomes <- c
		}()
	}
	var logging sync.WaitGroup
	logging.Go(func() {
		for range all {
			select {
			case <-ctx.Done():
				return
			case c := <-outcomes:
				if ctx.Err() == nil { // otherwise that may be the cause of the problem
					c.warn(log)
				}
			}
		}
	})
	return func() { cancel(); logging.Wait() }
}

// warn logs the checks that have found a problem.
func (c *checks) warn(log hclog.Logger) {
	for _, check := range *c {
		if check.Status == doctor.OK {
			continue
		}
		line := log.With("check", check.Name)
		if check.Remedy != "" {
			line = line.With("remedy", check.Remedy)
		}
		line.Warn("configuration needs attention", "problem", check.Found)
	}
}

// agentStartChecks returns the checks for the start of an agent. It makes cfg pass the repository's key on to them.
func agentStartChecks(f config.Agent, cfg *nodeagent.Config) []startCheck {
	own := *cfg
	var latest atomic.Pointer[seal.Key] // the agent loads it again until the repository opens
	cfg.RepositoryKey = func(ctx context.Context) (*seal.Key, error) {
		key, err := own.RepositoryKey(ctx)
		if err == nil {
			latest.Store(key)
		}
		return key, err
	}
	repo := func() repository.Config {
		withKey := own.Repository
		withKey.Key = latest.Load()
		return withKey
	}
	return []startCheck{
		func(_ context.Context, c *checks) { c.ownKey(own.Identity) },
		onceOpen(repo, func(ctx context.Context, c *checks) {
			c.repository(ctx, repo(), config.Key{}, installationOf(own.Identity))
			c.agentStorage(ctx, f)
		}),
		func(ctx context.Context, c *checks) { c.agentAddresses(ctx, f, listens) },
		func(_ context.Context, c *checks) { c.hasCoordinators(f) },
		func(_ context.Context, c *checks) { c.agentDirectories(f) },
		func(_ context.Context, c *checks) { c.memory(f, own.Overdrafts()) },
		onceOpen(repo, func(_ context.Context, c *checks) { c.tier(f) }),
		func(_ context.Context, c *checks) { c.qemuUser(f) },
		func(_ context.Context, c *checks) { c.bridges(f.Bridges) },
		func(_ context.Context, c *checks) { c.kernelNetwork(f.KernelNetwork) },
		func(_ context.Context, c *checks) { c.natAllow(f.NATAllow) },
	}
}

// coordinatorStartChecks returns the checks for the start of a coordinator.
func coordinatorStartChecks(f config.Coordinator, cfg coordinator.Config) []startCheck {
	return []startCheck{
		func(_ context.Context, c *checks) { c.ownKey(cfg.Identity) },
		// A coordinator refuses the repository of another installation by itself.
		onceOpen(func() repository.Config { return cfg.Repository }, func(ctx context.Context, c *checks) {
			c.repository(ctx, cfg.Repository, config.Key{}, "")
			c.coordinatorStorage(ctx, f)
		}),
		func(ctx context.Context, c *checks) { c.coordinatorAddresses(ctx, f, listens) },
		func(ctx context.Context, c *checks) { c.web(ctx, f, cfg.Identity, listens) },
		func(_ context.Context, c *checks) {
			if f.Etcd.Embedded != "" {
				c.add("etcd", "", persistent(string(f.Etcd.Embedded))...)
			} else if f.Etcd.Key != "" {
				c.add("etcd", "", private(string(f.Etcd.Key)))
			}
		},
		func(_ context.Context, c *checks) { c.commands(f) },
		func(_ context.Context, c *checks) { c.purgeAge(f) },
	}
}

// onceOpen delays a check until the repository can be opened. Its file system may be mounted late, or the first
// coordinator may be about to create it. A daemon that cannot open it says so itself.
func onceOpen(repo func() repository.Config, check startCheck) startCheck {
	return func(ctx context.Context, c *checks) {
		err := wait.Backoff(ctx, 100*time.Millisecond, 10*time.Second, func() (bool, error) {
			_, err := repository.Open(ctx, repo())
			return err == nil, nil
		})
		if err == nil {
			check(ctx, c)
		}
	}
}

// listens is the portCheck of a daemon that starts, and that ends if it cannot listen.
func listens(context.Context, string, string) error { return nil }

// ownKey checks the mode of a daemon's key. id is nil without TLS.
func (c *checks) ownKey(id *identity.Identity) {
	if id != nil {
		c.add("certificate", "", private(id.Files().Key))
	}
}
