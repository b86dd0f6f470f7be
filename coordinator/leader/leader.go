// Package leader elects the one coordinator that acts, through etcd.
//
// Leadership is a lease. It is lost when the lease cannot be renewed, and the leader may
// notice that late. Safety does not depend on it: every write is fenced (package store),
// and agents refuse older fences.
package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"fermata/coordinator/store"
	"fermata/coordinator/store/etcdstore"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Config holds what a Candidate needs.
type Config struct {
	Client  *clientv3.Client // required; the caller closes it
	Prefix  string           // of the store's keys, as in etcdstore.Config
	Address string           // required: the address at which operators and agents reach this coordinator
	TTL     time.Duration    // of the lease; whole seconds. Default 10s
	Logger  hclog.Logger     // optional: discards when nil
}

const (
	defaultTTL = 10 * time.Second
	// maxAddress bounds the address that one coordinator makes the others read.
	maxAddress = 512
	// retryPause is the pause after a campaign that failed, for example because etcd was
	// down.
	retryPause = time.Second
	// returnGrace is how long a deposed leader may take to return before its lease is
	// revoked anyway. Whatever it still does is harmless, because its writes are fenced.
	returnGrace = 5 * time.Second
	// resignTimeout bounds the revocation of the lease at the end. A lease that is not
	// revoked in time expires.
	resignTimeout = 2 * time.Second
	// readTimeout bounds the query for the current leader.
	readTimeout = 5 * time.Second
	// requestTimeout bounds each request of a campaign. Without it the etcd client would
	// wait forever, and silently, for an etcd that does not answer.
	requestTimeout = 5 * time.Second
	// complainEvery is the shortest interval between log lines about an unreachable etcd.
	complainEvery = 30 * time.Second
)

// Validate reports every problem at once.
func (c Config) Validate() error {
	var errs []error
	if c.Client == nil {
		errs = append(errs, errors.New("client: missing"))
	}
	if c.Address == "" || len(c.Address) > maxAddress {
		errs = append(errs, fmt.Errorf("address: %d bytes, want 1 to %d", len(c.Address), maxAddress))
	}
	if c.TTL < 0 || c.TTL%time.Second != 0 {
		errs = append(errs, fmt.Errorf("ttl: %s is not a whole number of seconds", c.TTL))
	}
	return errors.Join(errs...)
}

// Candidate takes part in the election.
type Candidate struct {
	cfg    Config       // immutable
	logger hclog.Logger // immutable
}

// New checks the configuration. It does not contact etcd.
func New(cfg Config) (*Candidate, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure election: %w", err)
	}
	if cfg.TTL == 0 {
		cfg.TTL = defaultTTL
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	return &Candidate{cfg: cfg, logger: cfg.Logger}, nil
}

// ErrLost is the cause with which the leader's context ends when leadership is lost.
var ErrLost = errors.New("leadership is lost")

// ErrNoLeader is returned while there is no leader. It has class unavailable.
var ErrNoLeader = errors.New("no coordinator leads")

// Run campaigns, calls lead each time it is elected, and campaigns again after it has lost
// its leadership. The context of lead ends with cause ErrLost at that moment. This process
// can be elected again only after lead has returned.
//
// Run returns when ctx ends, or with the result of lead if lead returns while it still
// leads. It resigns first, so that the next leader need not wait for the lease to expire. A
// lead that does not return in time does not delay the resignation.
func (c *Candidate) Run(ctx context.Context, lead func(ctx context.Context, f store.Fence) error) error {
	for {
		t, err := c.win(ctx)
		if err != nil {
			return err
		}
		c.logger.Info("elected", "fence", t.fence.Token)
		err = t.serve(ctx, lead, c.logger)
		// A leader often learns of its loss from a refused write.
		lost := ctx.Err() == nil && (t.lost.Err() != nil || errors.Is(err, store.ErrFenced))
		endErr := t.end(ctx)
		if !lost {
			return errors.Join(err, endErr)
		}
		c.logger.Warn("leadership lost", "fence", t.fence.Token, "error", err)
	}
}

// win campaigns until this candidate is elected. It returns an error only when ctx ends.
func (c *Candidate) win(ctx context.Context) (t *term, err error) {
	var complained time.Time
	err = wait.Until(ctx, retryPause, func() (bool, error) {
		var failure error
		if t, failure = c.campaign(ctx); ctx.Err() != nil {
			return false, errors.Join(context.Cause(ctx), t.end(ctx))
		}
		if failure != nil && time.Since(complained) >= complainEvery {
			c.complain(ctx, failure)
			complained = time.Now()
		}
		return failure == nil, nil
	})
	return t, err
}

// complain logs why this candidate cannot take part in the election, and which endpoints it
// tried.
func (c *Candidate) complain(ctx context.Context, err error) {
	args := []any{"error", err}
	if class := fault.ClassOf(err); class == fault.Unavailable || class == fault.Deadline {
		args = append(args, "endpoints", etcdstore.Reach(ctx, c.cfg.Client.Endpoints()))
	}
	c.logger.Warn("cannot take part in the election, retrying", args...)
}

// term is the time from one election to the end of the leadership.
type term struct {
	client  *clientv3.Client     // immutable
	session *concurrency.Session // immutable
	fence   store.Fence          // immutable
	lost    context.Context      // ends when leadership is lost
	cancel  context.CancelFunc   // ends the context lost and stops renewing the lease
	ended   bool                 // the lease has been given up
}

// campaign waits until this candidate is elected. On error t is nil, and at most a lease is
// left behind, which expires.
func (c *Candidate) campaign(ctx context.Context) (t *term, err error) {
	asking, cancelAsking := context.WithTimeout(ctx, requestTimeout)
	defer cancelAsking()
	id, err := etcdstore.Identity(asking, c.cfg.Client, c.cfg.Prefix)
	if err != nil {
		return nil, err
	}
	granted, err := c.cfg.Client.Grant(asking, int64(c.cfg.TTL/time.Second))
	if err != nil {
		return nil, fmt.Errorf("ask for a lease: %w", etcdstore.Explain(c.cfg.Client.Endpoints(), err))
	}
	// The lease must outlive ctx until it is revoked.
	alive, cancel := context.WithCancel(context.WithoutCancel(ctx))
	t = &term{client: c.cfg.Client, cancel: cancel}
	defer func() {
		if err != nil {
			err = errors.Join(err, t.end(ctx))
			t = nil
		}
	}()
	t.session, err = concurrency.NewSession(c.cfg.Client, concurrency.WithLease(granted.ID), concurrency.WithContext(alive))
	if err == nil && t.session == nil {
		err = errors.New("client is closed") // NewSession returns neither a session nor an error in this case
	}
	if err != nil {
		return t, fmt.Errorf("renew the lease: %w", err)
	}
	t.lost = t.session.Ctx()
	// Campaign alone would wait forever if its lease expired.
	campaigning, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(t.lost, func() { stop(ErrLost) })()
	election := concurrency.NewElection(t.session, etcdstore.ElectionPrefix(c.cfg.Prefix))
	if err := election.Campaign(campaigning, c.cfg.Address); err != nil {
		return t, fmt.Errorf("campaign: %w", etcdstore.Explain(c.cfg.Client.Endpoints(), err))
	}
	t.fence = store.Fence{Key: election.Key(), Token: uint64(election.Rev()), Store: id}
	return t, nil
}

// serve runs lead, with a context that ends with the leadership, until lead returns.
func (t *term) serve(ctx context.Context, lead func(context.Context, store.Fence) error, log hclog.Logger) error {
	leading, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(t.lost, func() { stop(ErrLost) })()
	// Someone may have removed the leader's key but not its lease.
	watching, unwatch := context.WithCancel(leading)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		t.awaitRemoval(watching)
		if watching.Err() == nil {
			t.cancel()
		}
	}()
	defer func() {
		unwatch()
		<-watched
	}()
	returned := make(chan error, 1)
	go func() { returned <- lead(leading, t.fence) }()
	select {
	case err := <-returned:
		return err
	case <-leading.Done():
	}
	late := time.NewTimer(returnGrace)
	defer late.Stop()
	select {
	case err := <-returned:
		return err
	case <-late.C:
	}
	log.Warn("the work of the deposed leader does not end; another coordinator may lead from now on", "fence", t.fence.Token)
	if err := t.end(ctx); err != nil {
		log.Warn("cannot revoke the lease", "error", err)
	}
	return <-returned
}

// awaitRemoval returns when the leader's key is gone or ctx has ended. It keeps asking
// while etcd does not answer; the session reports when the lease expires.
func (t *term) awaitRemoval(ctx context.Context) {
	_ = wait.Until(ctx, retryPause, func() (bool, error) {
		resp, err := t.client.Get(ctx, t.fence.Key)
		if err != nil {
			return false, nil
		}
		gone := len(resp.Kvs) == 0 || uint64(resp.Kvs[0].CreateRevision) != t.fence.Token
		return gone || t.watchRemoval(ctx, resp.Header.Revision+1), nil
	})
}

// watchRemoval returns true at the first removal since revision, and false when the watch
// fails.
func (t *term) watchRemoval(ctx context.Context, revision int64) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for resp := range t.client.Watch(ctx, t.fence.Key, clientv3.WithRev(revision), clientv3.WithFilterPut()) {
		if len(resp.Events) > 0 {
			return true
		}
		if resp.Err() != nil {
			return false
		}
	}
	return false
}

// end revokes the lease, which also removes the leader's key.
func (t *term) end(ctx context.Context) error {
	if t == nil || t.ended {
		return nil
	}
	t.ended = true
	defer t.cancel()
	if t.session == nil {
		return nil
	}
	held := t.lost.Err() == nil
	t.session.Orphan()
	if !held {
		return nil // there is no lease left to revoke
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resignTimeout)
	defer cancel()
	if _, err := t.client.Revoke(ctx, t.session.Lease()); err != nil {
		return fmt.Errorf("resign: %w", err)
	}
	return nil
}

// Leader identifies the current leader.
type Leader struct {
	Address string
	Token   uint64 // fencing token
}

// Leader returns the current leader, or ErrNoLeader if there is none.
func (c *Candidate) Leader(ctx context.Context) (Leader, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	resp, err := c.cfg.Client.Get(ctx, etcdstore.ElectionPrefix(c.cfg.Prefix)+"/", clientv3.WithFirstCreate()...)
	if err != nil {
		return Leader{}, fmt.Errorf("ask who leads: %w", etcdstore.Explain(c.cfg.Client.Endpoints(), err))
	}
	if len(resp.Kvs) == 0 {
		return Leader{}, fault.Wrap(fault.Unavailable, ErrNoLeader, "")
	}
	return Leader{Address: string(resp.Kvs[0].Value), Token: uint64(resp.Kvs[0].CreateRevision)}, nil
}
