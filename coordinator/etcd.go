package coordinator

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/etcdembed"
	"fermata/coordinator/leader"
	"fermata/coordinator/store/etcdstore"
)

// Etcd selects the etcd that stores the state of the coordinator: one embedded in this
// process, for an installation on one machine, or an external one. Exactly one of Embedded
// and Endpoints is set.
type Etcd struct {
	Embedded  *etcdembed.Config
	Endpoints []string    // of an external etcd
	TLS       *tls.Config // for Endpoints; nil: plain text
	Username  string      // for Endpoints; empty: etcd requires no login
	Password  string      // for Username
	Prefix    string      // common to all keys. Default /fermata
	// LeaderTTL is how long to wait before replacing a dead leader, in whole seconds.
	// Default 10s.
	LeaderTTL time.Duration
	// CompactAfter is the age at which the leader compacts old revisions of an external
	// etcd. Zero leaves that to the settings of etcd. Default 10m, as long as etcd has no keys
	// outside Prefix.
	CompactAfter *time.Duration
}

// defaultCompactAfter is far longer than an interrupted watch needs to resume.
const defaultCompactAfter = 10 * time.Minute

// compactAfter returns the age at which the store compacts revisions; zero: never. The
// embedded etcd compacts itself.
func (e *Etcd) compactAfter() time.Duration {
	switch {
	case e.Embedded != nil:
		return 0
	case e.CompactAfter == nil:
		return defaultCompactAfter
	}
	return *e.CompactAfter
}

func (e *Etcd) given() bool { return e.Embedded != nil || len(e.Endpoints) > 0 }

func (e *Etcd) validate() error {
	var errs []error
	if e.Embedded != nil && len(e.Endpoints) > 0 {
		errs = append(errs, errors.New("etcd: both embedded and endpoints given"))
	}
	if e.Embedded != nil {
		if err := e.Embedded.Validate(); err != nil {
			errs = append(errs, fmt.Errorf("etcd: %w", err))
		}
	}
	for _, endpoint := range e.Endpoints {
		if err := checkEndpoint(endpoint, e.TLS != nil, e.Username != ""); err != nil {
			errs = append(errs, fmt.Errorf("etcd: %w", err))
		}
	}
	if (e.Username == "") != (e.Password == "") {
		errs = append(errs, errors.New("etcd: username and password_file must be given together"))
	}
	if e.Username != "" && e.Embedded != nil {
		errs = append(errs, errors.New("etcd: username: the embedded etcd has no users"))
	}
	if e.CompactAfter != nil && *e.CompactAfter < 0 {
		errs = append(errs, fmt.Errorf("etcd: compact_after: negative (%s)", *e.CompactAfter))
	}
	if e.LeaderTTL < 0 || e.LeaderTTL%time.Second != 0 {
		errs = append(errs, fmt.Errorf("etcd: leader_ttl: %s is not a whole number of seconds", e.LeaderTTL))
	}
	return errors.Join(errs...)
}

// withState runs serve with the store and the election. The connection to etcd outlives ctx
// until serve returns, so that serve can still record how its work has ended.
func (c *Coordinator) withState(ctx context.Context, serve func(ctx context.Context) error) error {
	if !c.cfg.Etcd.given() {
		return serve(ctx)
	}
	if c.cfg.Etcd.Embedded != nil {
		return c.withEmbedded(ctx, serve)
	}
	client, err := c.connectEtcd(ctx)
	if err != nil {
		return err
	}
	// All calls have ended, so nothing is lost if Close fails.
	defer func() { _ = client.Close() }()
	if err := c.useEtcd(client); err != nil {
		return err
	}
	c.createRepository(ctx, client)
	return serve(ctx)
}

func (c *Coordinator) withEmbedded(ctx context.Context, serve func(ctx context.Context) error) error {
	cfg := *c.cfg.Etcd.Embedded
	if cfg.Logger == nil {
		cfg.Logger = c.log.Named("etcd")
	}
	server, err := etcdembed.New(cfg)
	if err != nil {
		return err
	}
	serving, end := context.WithCancelCause(context.WithoutCancel(ctx))
	defer end(nil)
	starting := context.AfterFunc(ctx, func() { end(context.Cause(ctx)) })
	return server.Run(serving, func(running context.Context, client *clientv3.Client) error {
		if !starting() {
			return context.Cause(ctx)
		}
		// No other coordinator uses the embedded etcd, so any leadership in it is left over
		// from an earlier run.
		if err := etcdstore.EndEarlier(ctx, client, c.cfg.Etcd.Prefix); err != nil {
			return err
		}
		if err := c.useEtcd(client); err != nil {
			return err
		}
		ctx, cancel := joined(ctx, running)
		defer cancel()
		c.createRepository(ctx, client)
		return serve(ctx)
	})
}

// useEtcd sets up the store and the election in the etcd of client.
func (c *Coordinator) useEtcd(client *clientv3.Client) error {
	st, err := etcdstore.New(etcdstore.Config{
		Client: client, Prefix: c.cfg.Etcd.Prefix, CompactAfter: c.cfg.Etcd.compactAfter(), Logger: c.log.Named("store"),
		CompactOnlyAlone: c.cfg.Etcd.CompactAfter == nil,
	})
	if err != nil {
		return err
	}
	candidate, err := leader.New(leader.Config{
		Client: client, Prefix: c.cfg.Etcd.Prefix, Address: c.advertised(), TTL: c.cfg.Etcd.LeaderTTL, Logger: c.log.Named("election"),
	})
	if err != nil {
		return err
	}
	c.store, c.elector = st, etcdElector{candidate}
	return nil
}

// etcdElector makes a leader.Candidate an Elector.
type etcdElector struct{ *leader.Candidate }

// Leader implements Elector.
func (e etcdElector) Leader(ctx context.Context) (address string, err error) {
	l, err := e.Candidate.Leader(ctx)
	return l.Address, err
}
