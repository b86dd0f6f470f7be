package coordinator

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"fermata/coordinator/archive"
	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/injections"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/job"
	"fermata/coordinator/keeper"
	"fermata/coordinator/nodeadmin"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/observe"
	"fermata/coordinator/operation"
	"fermata/coordinator/relay"
	"fermata/coordinator/rounds"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/coordinator/tiers"
	"fermata/coordinator/trickle"
	"fermata/internal/repowatch"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
)

// Coordinator is one coordinator process.
//
// Concurrency: its exported methods may be called by several goroutines.
type Coordinator struct {
	cfg Config // immutable
	log hclog.Logger

	observer *observe.Observer // immutable
	serves   atomic.Bool       // calls are being answered

	repository atomic.Pointer[repowatch.Sight] // the latest; nil before the first look

	// Set by Run before it serves anything, immutable afterwards.
	store    store.Store
	elector  Elector
	archive  *archive.Archive
	nodes    *nodeconn.Pool
	deployer *deploy.Deployer
	status   *status.Reader
	relay    *relay.Relay

	mu        sync.Mutex
	present   *leadership // nil unless this coordinator leads; guarded by mu
	addresses []string    // the addresses that Run listens on; guarded by mu
	next      *inquiry    // will be made next; guarded by mu

	wanted chan struct{} // buffered 1; receives a value when a call waits for the next inquiry
}

// leadership holds the parts that exist only while a coordinator leads.
type leadership struct {
	plans status.Plans // for the page
	bench atomic.Bool  // a call of HoldBench lasts

	term       *term.Term
	nodes      *inventory.Registry
	operations *operation.Runner
	tiers      *tiers.Tiers
	keeper     *keeper.Keeper
	history    *history.History
	admin      nodeadmin.Admin
	injector   *injections.Injector
	jobs       *job.Jobs
}

// New checks cfg and returns a coordinator. Nothing is opened before Run.
func New(cfg Config) (*Coordinator, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	c := &Coordinator{cfg: cfg, log: cfg.Logger, next: newInquiry(), wanted: make(chan struct{}, 1)}
	if cfg.State != nil {
		c.store, c.elector = cfg.State.Store, cfg.State.Elector
	}
	var err error
	if c.observer, err = observe.New(observe.Config{Metrics: cfg.Metrics, Tracer: cfg.Tracer, Logger: c.log}); err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}
	return c, nil
}

// Addresses returns the addresses that Run listens on, in the order of Config.Listen, with
// port 0 replaced by the actual port. It returns nil until Run listens.
func (c *Coordinator) Addresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addresses
}

// Run serves until ctx ends or something that it needs fails. Agents and their guests keep
// running.
func (c *Coordinator) Run(ctx context.Context) (err error) {
	listeners, err := listenAll(c.cfg.Listen)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll(listeners)) }()
	c.noteAddresses(listeners)
	return c.withState(ctx, func(ctx context.Context) error { return c.run(ctx, listeners) })
}

func (c *Coordinator) run(ctx context.Context, listeners []net.Listener) (err error) {
	if c.archive, err = archive.Open(ctx, c.cfg.Repository, c.installation(), c.log); err != nil {
		return err
	}
	c.archive.Pace(c.cfg.UpkeepCallsPerSecond)
	if err := c.revocations().Load(ctx); err != nil {
		return err
	}
	c.nodes = nodeconn.New(c.cfg.Identity)
	if c.cfg.Tracer != nil {
		c.nodes.Trace()
	}
	defer func() { err = errors.Join(err, c.nodes.Close()) }()
	t := c.cfg.Timeouts
	c.deployer, err = deploy.New(deploy.Config{
		Nodes: c.nodes, Status: t.Status, Create: t.Create, Release: t.Release, Destroy: t.Destroy, Logger: c.log,
	})
	if err != nil {
		return err
	}
	c.relay = relay.New(c.store, c.nodes)
	c.status = status.New(status.Config{Store: c.store, Nodes: c.nodes, Deployer: c.deployer, Archive: c.archive, Clock: c.cfg.Clock, Logger: c.log})

	// The leadership outlives the calls that depend on it. When ctx ends, these calls are
	// cancelled first, and the rounds that they abort can still be recorded.
	lead, depose := context.WithCancelCause(context.WithoutCancel(ctx))
	defer depose(nil)
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		ending := func() { depose(errors.New("the coordinator is shutting down")) }
		defer ending()
		return c.serve(gctx, listeners, ending)
	})
	g.Go(func() error { return c.revocations().Follow(gctx) })
	g.Go(func() error {
		c.inquire(gctx)
		return nil
	})
	g.Go(func() error {
		c.watchRepository(gctx)
		return nil
	})
	g.Go(func() error {
		err := c.elector.Run(lead, c.lead)
		switch {
		case lead.Err() == nil && err == nil:
			return fault.New(fault.Internal, "the election has ended")
		case lead.Err() == nil:
			return err
		case err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, context.Cause(lead)):
			// The lease expires by itself. The successor only has to wait longer.
			c.log.Warn("cannot resign, the next leader has to wait until the lease expires", "error", err)
		}
		return nil
	})
	return g.Wait()
}

func (c *Coordinator) noteAddresses(listeners []net.Listener) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range listeners {
		a := l.Addr().String()
		if l.Addr().Network() == "unix" {
			a = "unix:" + a
		}
		c.addresses = append(c.addresses, a)
	}
}

// advertised returns the address to which other coordinators refer callers.
func (c *Coordinator) advertised() string {
	if c.cfg.Advertise != "" {
		return c.cfg.Advertise
	}
	addresses := c.Addresses()
	for _, a := range addresses {
		if _, isUnix := address.Unix(a); !isUnix {
			return nameable(a)
		}
	}
	return addresses[0]
}

// nameable returns a, with this machine's name instead of a wildcard, so that other
// machines can dial it.
func nameable(a string) string {
	if !address.Wildcard(a) {
		return a
	}
	_, port, _ := net.SplitHostPort(a) // a is the address of a listener and has a port
	return net.JoinHostPort(hostname(), port)
}

func hostname() string {
	host, err := os.Hostname()
	if err != nil {
		return "localhost"
	}
	return host
}

// installation identifies this installation by its certificate authority. One without TLS
// cannot leave its machine, so the host name identifies it. Both survive the loss of etcd.
func (c *Coordinator) installation() archive.Installation {
	if c.cfg.Identity != nil {
		return archive.Installation{ID: c.cfg.Identity.Installation(), Name: c.advertised()}
	}
	name := "plaintext on " + hostname()
	return archive.Installation{ID: fmt.Sprintf("%x", sha256.Sum256([]byte(name))), Name: name}
}

// serve answers calls until ctx ends. It then cancels the calls in flight and the automatic
// checkpoints, and gives them ShutdownGrace to end in order. After that it deposes this
// coordinator, which ends all that remains. The successor cleans up after it.
func (c *Coordinator) serve(ctx context.Context, listeners []net.Listener, depose func()) error {
	calls, cancelCalls := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancelCalls(nil)
	server := grpc.NewServer(c.serverOptions(calls)...)
	api.RegisterOperatorServer(server, &operatorServer{c: c})
	api.RegisterRegistryServer(server, &registryServer{c: c})

	g, gctx := errgroup.WithContext(ctx)
	for _, l := range listeners {
		g.Go(func() error {
			if err := server.Serve(l); !errors.Is(err, grpc.ErrServerStopped) { // the server may have been stopped before Serve was called
				return err
			}
			return nil
		})
	}
	g.Go(func() error { return c.serveWeb(gctx) })
	c.serves.Store(true)
	c.log.Info("coordinator serves", "addresses", c.Addresses(), "repository", c.cfg.Repository.Dir)
	g.Go(func() error {
		<-gctx.Done()
		c.serves.Store(false)
		cancelCalls(fault.New(fault.Unavailable, "the coordinator is shutting down"))
		hard := time.AfterFunc(c.cfg.ShutdownGrace, func() {
			depose()
			server.Stop()
		})
		defer hard.Stop()
		c.mu.Lock()
		l := c.present
		c.mu.Unlock()
		if l != nil {
			l.keeper.Close()
		}
		server.GracefulStop()
		if l != nil {
			_ = l.history.Flush(l.term.Context()) // the term ends when the time is up
		}
		return nil
	})
	return g.Wait()
}

// serverOptions returns options that end every call of an operator when calls ends.
func (c *Coordinator) serverOptions(calls context.Context) []grpc.ServerOption {
	opts := []grpc.ServerOption{
		grpc.WaitForHandlers(true),
		// A round must not stay open for an operator whose machine has vanished.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 10 * time.Second}),
	}
	opts = append(opts, faultgrpc.ServerOptions()...)
	if c.cfg.Identity != nil {
		opts = append(opts, c.cfg.Identity.ServerOptions(identity.ServiceRules())...)
	}
	return append(opts,
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			if info.FullMethod == api.Registry_Register_FullMethodName {
				return handler(ctx, req) // nodes must keep their leases while this coordinator finishes its work
			}
			ctx, cancel := joined(ctx, calls)
			defer cancel()
			reply, err := handler(ctx, req)
			return reply, c.suggest(ctx, err)
		}),
		grpc.ChainStreamInterceptor(func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
			ctx, cancel := joined(stream.Context(), calls)
			defer cancel()
			return c.suggest(ctx, handler(srv, &joinedStream{ServerStream: stream, ctx: ctx}))
		}),
		grpc.ChainUnaryInterceptor(c.guard().Unary), grpc.ChainStreamInterceptor(c.guard().Stream))
}

func (c *Coordinator) guard() job.Guard { return job.Guard{Store: c.store, Deployer: c.deployer} }

// joinedStream replaces the context of a stream.
type joinedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *joinedStream) Context() context.Context { return s.ctx }

// joined returns a copy of ctx that also ends when other does, with the cause of other.
func joined(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// lead runs one term. It takes over what the previous leader left unfinished, serves
// changes until ctx ends, and returns when all work of the term has ended.
func (c *Coordinator) lead(ctx context.Context, f store.Fence) error {
	termCtx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(term.ErrDeposed)
	defer context.AfterFunc(ctx, func() { cancel(term.ErrDeposed) })()
	drive, err := rounds.New(rounds.Config{
		Nodes: c.nodes, Prepare: c.cfg.Timeouts.Prepare, Cut: c.cfg.Timeouts.Cut,
		Persist: c.cfg.Timeouts.Persist, Finish: c.cfg.Timeouts.Finish, Writers: c.cfg.Writers, Logger: c.log,
	})
	if err != nil {
		return err
	}
	t := term.New(termCtx, c.store, f)
	c.log.Info("this coordinator leads", "fence", f.Token, "store", fmt.Sprintf("%x", f.Store))
	t.Go(func() { t.Maintain(c.log) })
	l, err := c.takeOver(t, drive)
	if err == nil {
		c.setLeadership(l)
		<-ctx.Done()
		c.setLeadership(nil)
	}
	cancel(term.ErrDeposed)
	t.Close()
	drive.Wait()
	c.log.Warn("this coordinator no longer leads", "fence", f.Token, "reason", context.Cause(ctx))
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("take over: %w", err)
	}
	return nil
}

// takeOver makes the parts of a term, and continues the work of the previous leader.
func (c *Coordinator) takeOver(t *term.Term, drive *rounds.Driver) (_ *leadership, err error) {
	ctx, l := t.Context(), &leadership{term: t}
	if l.history, err = history.Open(ctx, history.Config{Term: t, Store: c.store, Hooks: c.cfg.OnEvent, Logger: c.log, Observer: c.observer}); err != nil {
		return nil, err
	}
	l.history.Record(&api.HistoryEntry{Kind: history.LeaderElected, Text: "the coordinator at " + c.advertised() + " leads"})
	l.nodes = inventory.New(inventory.Config{
		Term: t, Store: c.store, Deployer: c.deployer, History: l.history, LeaseTTL: c.cfg.NodeLeaseTTL, Logger: c.log,
	})
	admit := func(ctx context.Context, cluster string) error { return l.jobs.AdmitCheckpoint(ctx, cluster) }
	l.tiers = &tiers.Tiers{
		Term: t, Store: c.store, Nodes: l.nodes, Conns: c.nodes, Rounds: drive, Archive: c.archive, History: l.history,
		Admit: admit, Wake: func(cluster string) { l.keeper.Look(cluster) }, Clock: c.cfg.Clock, Logger: c.log,
		Limits: c.cfg.JobLimits.Tiers,
	}
	l.operations = operation.New(operation.Config{
		Tiers: l.tiers,
		Term:  t, Store: c.store, Nodes: l.nodes, Deployer: c.deployer, Rounds: drive, Archive: c.archive, Status: c.status,
		History: l.history, FenceCommand: c.cfg.FenceCommand, LeaseTTL: c.cfg.NodeLeaseTTL, Clock: c.cfg.Clock, Logger: c.log,
		Admit: admit,
	})
	l.jobs = &job.Jobs{
		Guard: c.guard(), Term: t, Nodes: l.nodes, Operations: l.operations, Archive: c.archive, Status: c.status,
		History: l.history, Clock: c.cfg.Clock, Expiry: c.cfg.JobExpiry, Wake: func(cluster string) { l.keeper.Look(cluster) },
		Limits: c.cfg.JobLimits,
	}
	l.keeper = keeper.New(keeper.Config{
		Term: t, Store: c.store, Operations: l.operations, Jobs: l.jobs, Nodes: l.nodes, History: l.history, Clock: c.cfg.Clock, Logger: c.log,
		Transients: observe.Transients{Runner: l.operations, Observer: c.observer}, Drains: l.tiers, Tiers: l.tiers,
		Trickles: trickle.Config{
			Term: t, Store: c.store, Conns: c.nodes, Rounds: drive, Archive: c.archive, Admit: admit, Clock: c.cfg.Clock,
		},
	})
	l.admin = nodeadmin.Admin{
		Term: t, Store: c.store, Nodes: l.nodes, Operations: l.operations, History: l.history, Ladders: &life.Ladders{},
	}
	l.injector = injections.New(injections.Config{Term: t, Store: c.store, Nodes: c.nodes, History: l.history})
	if err := l.nodes.Inherit(ctx); err != nil {
		return nil, err
	}
	t.Go(l.nodes.Watch)
	t.Go(func() { c.revocations().Lead(t) })
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterElection); err != nil {
		return nil, err
	}
	if err := l.operations.Adopt(ctx); err != nil {
		return nil, err
	}
	c.observe(l)
	l.keeper.Begin()
	l.keeper.Sweep(c.archive)
	l.keeper.WatchPurge(c.cfg.PurgeAge, c.archive)
	l.keeper.Verify(c.cfg.Verify, c.archive)
	return l, nil
}

func (c *Coordinator) setLeadership(l *leadership) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.present = l
}
