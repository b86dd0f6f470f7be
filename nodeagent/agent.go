package nodeagent

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"fermata/imageio/basefile"
	"fermata/internal/daemonlog"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/basecache"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fencer"
	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/injector"
	"fermata/nodeagent/internal/joiner"
	"fermata/nodeagent/internal/ram"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/lifecycle"
	"fermata/nodeagent/member"
	"fermata/nodeagent/observe"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/tier"
	"fermata/nodeagent/watchdog"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/timeline"
	"fermata/vmm/qemu/probe"
)

// exitBudget bounds a clean exit: the end of rounds, the wait for a call that still holds a
// cluster's turn and, if guests are destroyed, the time to free their memory.
const exitBudget = time.Minute

// Agent is the agent of one node.
//
// Concurrency: several goroutines may call its methods while Run is running.
type Agent struct {
	cfg         Config // immutable
	log         hclog.Logger
	incarnation string // immutable; drawn anew at every start of the agent

	processors []*api.Processor // set by Run before the agent serves
	numaNodes  uint32           // likewise
	memoryDirs *ram.OwnDirs     // likewise
	begun      time.Time        // when New was called; immutable

	news   chan struct{}                   // holds one value, which makes the node register at once
	orders chan *api.SupersededIncarnation // orders of the coordinator that are still to be carried out
	keeps  chan []*api.TierKeep            // the coordinator's latest word on the tier, until it is carried out

	observer *observe.Observer // nil without metrics and traces; immutable
	health   health

	revocations revocations
	roster      admission.Roster

	typists sync.Map // its keys are the guests to whose console somebody is attached

	// Set by assemble before anything is served, immutable afterwards.
	host    *guest.Host
	storage *storage.Repository
	tier    *tier.Store
	wire    *wire.Wire
	lazy    *lazydisk.Disks
	rounds  *member.Node
	faults  *injector.Injector
	keeper  *lifecycle.Keeper
}

// New checks cfg and returns an agent that has not changed anything on the node yet.
func New(cfg Config) (*Agent, error) {
	if err := cfg.applyDefaults(); err != nil {
		return nil, err
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	id := make([]byte, 8)
	if _, err := rand.Read(id); err != nil {
		return nil, fmt.Errorf("draw incarnation: %w", err)
	}
	if cfg.Identity != nil {
		cfg.Identity.FollowRevocations(cfg.revocationsFile())
	}
	var observer *observe.Observer
	if cfg.Metrics != nil || cfg.Tracer != nil {
		var err error
		if observer, err = observe.New(cfg.Metrics); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return &Agent{
		cfg: cfg, observer: observer, log: cfg.Logger, incarnation: hex.EncodeToString(id),
		news: make(chan struct{}, 1), orders: make(chan *api.SupersededIncarnation, maxOrders),
		keeps: make(chan []*api.TierKeep, 1), memoryDirs: &ram.OwnDirs{}, begun: time.Now(),
	}, nil
}

// parts holds what an agent is assembled from, besides its configuration.
type parts struct {
	journal  *journal.Journal
	plane    dataplane.Plane
	process  *dataplane.Client // the same as plane; nil if the data plane runs in this process (tests)
	watchdog *watchdog.Watchdog
	qemu     probe.Info
	jail     lifecycle.Jail
}

// assemble builds the agent's components, from the lowest layer up.
func (a *Agent) assemble(p parts) {
	anonymous := a.cfg.GuestMemory.Anonymous(p.qemu, a.cfg.MemoryDir)
	memory := ram.NewAccount(a.cfg.MemoryBytes, ram.FindDirs(a.cfg.MemoryDir, a.cfg.Tier.Dir, anonymous),
		func() int64 { return int64(a.tier.Status().GetUsedBytes()) })
	a.host = guest.NewHost(guest.Config{
		Node: a.cfg.Name, StateDir: a.cfg.StateDir, MemoryDir: a.cfg.MemoryDir, MemoryBytes: a.cfg.MemoryBytes,
		Memory: memory, Journal: p.journal, Log: a.log, Tell: a.tell, CPUVendor: probe.Vendor(),
	})
	a.wire = &wire.Wire{
		Config: wire.Config{Host: a.host, Bridges: a.cfg.Bridges, Kernel: a.cfg.KernelNetwork, ConsoleBytes: a.cfg.ConsoleBytes},
		Plane:  p.plane, Process: p.process, Fencer: fencer.New(a.log),
	}
	a.wire.Gateways = wire.Gateways{Site: a.cfg.Gateway, UID: p.jail.UID, GID: p.jail.GID, Jobs: a.cfg.Jobs}
	rules := hostfile.Rules{Allowed: a.cfg.AllowedPaths, Reserved: []string{a.cfg.StateDir, a.cfg.MemoryDir, string(a.cfg.Jobs)}}
	background := pacer.New(a.host.Processes)
	if a.cfg.NoPacing {
		background = pacer.Off()
	}
	files := hostfile.NewFiles(rules, hostfile.AnswerBudget)
	a.exemptClusters(files, p.journal)
	images := hostfile.NewImages(files, p.journal, background.Beside)
	a.host.Images = images
	a.limitTables(images.Tables())
	repo := a.cfg.Repository
	repo.Bases, repo.IndexLent = images, images.Tables().Bytes
	repo.TierDir = a.cfg.Tier.Directory(a.cfg.StateDir)
	a.storage = storage.New(storage.Config{Node: a.cfg.Name, Repository: repo, Key: a.cfg.RepositoryKey, Log: a.log})
	a.lazy = lazydisk.New(lazydisk.Config{Host: a.host, Storage: a.storage, BytesPerSecond: a.cfg.LazyBytesPerSecond})
	a.tier = tier.Open(tier.Config{
		Settings: a.cfg.Tier, Node: a.cfg.Name, StateDir: a.cfg.StateDir, Identity: a.cfg.Identity,
		Storage: a.storage, Pacer: background, Reading: a.reading, Room: memory.TierRoom, Log: a.log,
	})
	scratch := capture.NewScratch(a.cfg.StateDir, a.cfg.ScratchBytes)
	a.rounds = &member.Node{
		Host: a.host, Wire: a.wire, Storage: a.storage, Tier: a.tier, Images: images, Watchdog: p.watchdog,
		Budget: a.newBudget(scratch), Scratch: scratch, Pacer: background, QEMU: p.qemu.Version.String(),
		Observer: a.observer, Lazy: a.lazy, DrainBudget: a.cfg.DrainBudget, AtOnce: max(runtime.NumCPU()/2, 1),
	}
	a.faults = injector.New(injector.Config{Host: a.host, Wire: a.wire, Lazy: a.lazy})
	a.keeper = lifecycle.New(lifecycle.Config{
		Host: a.host, Wire: a.wire, Rounds: a.rounds, Storage: a.storage, Files: files, Images: images,
		Bases: basecache.New(filepath.Join(a.cfg.StateDir, "images"), a.host.GuestsDir(), a.log), Lazy: a.lazy,
		Binary: a.cfg.QEMU, QEMU: p.qemu, Jail: p.jail, Jobs: a.cfg.Jobs, JobBridges: a.cfg.JobBridges,
		AnonymousRAM: anonymous, Faults: a.faults,
	})
}

// limitTables gives the hashes of base images their share of memory.
func (a *Agent) limitTables(t *hostfile.Tables) {
	t.Limit = a.cfg.tableBytes()
	t.InUse = func() (files []basefile.File) {
		for _, c := range a.host.Clusters() {
			for _, g := range c.All() {
				files = append(files, g.Bases.Files()...)
			}
		}
		return files
	}
	t.Short = func(path string) {
		a.log.Warn("no room for all hashes of a base image, so checkpoints store some of its pages; raise agent_mib", "path", path, "limit-bytes", t.Limit)
	}
}

// Run recovers the guests of an earlier agent, then serves until ctx ends. Guests outlive it unless
// Config.DestroyOn is the reason, or the agent is mortal.
func (a *Agent) Run(ctx context.Context) (err error) {
	a.cfg.setUpProcess()
	if err := a.checkFirstStart(); err != nil {
		return err
	}
	var p parts
	if p.journal, err = journal.Open(a.cfg.StateDir); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.journal.Close()) }()
	if p.qemu, err = a.probe(ctx, p.journal); err != nil {
		return err
	}
	var probing sync.WaitGroup // starts further QEMUs, while the helpers start
	defer probing.Wait()
	info := p.qemu
	probing.Go(func() { a.processors, a.numaNodes = a.probeProcessors(ctx, info), a.countNUMANodes() })
	if p.jail, err = lifecycle.NewJail(a.cfg.QEMUUser, a.cfg.Cgroup, p.qemu, a.log); err != nil {
		return err
	}
	defer p.jail.Tidy()

	serviceListener, err := net.Listen("tcp", a.cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for the coordinator: %w", err)
	}
	defer serviceListener.Close()
	a.health.started.Store(true)
	if p.process, err = a.openPlane(ctx); err != nil {
		return err
	}
	defer p.process.Close()
	p.plane = p.process
	if p.watchdog, err = a.startWatchdog(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.watchdog.Close()) }()
	a.assemble(p)
	a.warnOfLacks(p.qemu)
	defer func() { err = errors.Join(err, a.tier.Close()) }()
	for _, dir := range []string{a.host.GuestsDir(), a.cfg.MemoryDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create directory: %w", err)
		}
	}
	a.memoryDirs, err = ram.ClaimOwnDirs(a.cfg.MemoryDir)
	defer a.memoryDirs.Close()
	if err != nil {
		return fmt.Errorf("memory_dir: %w", err)
	}

	g, gctx := errgroup.WithContext(ctx)
	repositoryTried := make(chan struct{})
	g.Go(func() error {
		a.storage.Open(gctx, repositoryTried)
		a.storage.Watch(gctx, a.tell)
		return nil
	})
	g.Go(func() error {
		a.wire.Fencer.Run(gctx)
		return nil
	})
	g.Go(func() error { // beside the recovery, because a QEMU may not answer until its disks do
		a.lazy.Run(gctx)
		return nil
	})
	g.Go(func() error {
		joiner.Run(gctx, a.host)
		return nil
	})
	g.Go(func() error {
		err := a.keeper.Recover(gctx)
		switch {
		case gctx.Err() != nil:
			err = nil // the agent was asked to exit, which cut the recovery short
		case err != nil:
			err = fmt.Errorf("recover: %w", err)
		default:
			// Unless something is wrong, the first call finds the repository open.
			<-repositoryTried
			probing.Wait()
			a.log.Info("agent is running", "node", a.cfg.Name, "address", a.cfg.Advertise, "incarnation", a.incarnation)
			err = a.serve(gctx, serviceListener)
		}
		return errors.Join(err, a.leave(gctx))
	})
	return g.Wait()
}

// probe asks the QEMU binary what it supports. If the binary does not answer, perhaps because it is
// being replaced, the agent starts all the same when it has guests to recover: they must not wait.
// New guests probe the binary again.
func (a *Agent) probe(ctx context.Context, j *journal.Journal) (probe.Info, error) {
	info, err := probe.Binary(ctx, a.cfg.QEMU, nil)
	if err == nil {
		return info, nil
	}
	guests, listErr := j.Guests()
	if listErr != nil || len(guests) == 0 {
		return info, errors.Join(err, listErr)
	}
	a.log.Error("cannot probe QEMU; running guests are recovered, but new guests may fail", "error", err)
	return info, nil
}

// openPlane connects to the data plane process that an earlier agent left running, or starts one.
func (a *Agent) openPlane(ctx context.Context) (*dataplane.Client, error) {
	command := a.cfg.DataPlane
	if len(command) == 0 {
		var err error
		if command, err = dataplane.Command(); err != nil {
			return nil, err
		}
	}
	cfg := dataplane.Config{
		Dir: a.cfg.StateDir, Command: command, Log: os.Stderr, Logger: a.log.Named("data-plane"),
		Settings: dataplane.Settings{
			Node: a.cfg.Name, Listen: a.cfg.FabricListen, Plaintext: a.cfg.Plaintext || a.cfg.FabricPlaintext,
			FrameBytes: a.cfg.frameBytes(), LogLevel: a.log.GetLevel().String(), LogJSON: daemonlog.Current().JSON,
		},
	}
	if !cfg.Settings.Plaintext {
		cfg.Settings.Identity, cfg.Settings.Revocations = a.cfg.Identity.Files(), a.cfg.revocationsFile()
	}
	process := dataplane.NewClient(cfg)
	if err := process.Connect(ctx); err != nil {
		return nil, err
	}
	return process, nil
}

// startWatchdog starts the process that resumes paused guests if the agent dies.
func (a *Agent) startWatchdog() (*watchdog.Watchdog, error) {
	command := a.cfg.Watchdog
	if len(command) == 0 {
		command = watchdog.Command()
	}
	return watchdog.Start(command, os.Stderr)
}

// serve answers calls and keeps the node registered until ctx ends, which is not an error.
func (a *Agent) serve(ctx context.Context, l net.Listener) error {
	opts := []grpc.ServerOption{
		// A coordinator that vanished without closing its connection must not keep calls alive.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 10 * time.Second}),
		tier.ServerOption(),
	}
	opts = append(opts, serverOptions(a.cfg.Identity)...)
	opts = append(opts, timeline.ServerOptions(a.cfg.Tracer)...)
	a.health.serves.Store(true)
	defer a.health.serves.Store(false)
	server := grpc.NewServer(opts...)
	api.RegisterNodeServer(server, &nodeServer{agent: a})
	api.RegisterTrickleServer(server, trickleServer{agent: a})
	a.tier.Register(server)

	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := server.Serve(l); !errors.Is(err, grpc.ErrServerStopped) {
			return err
		}
		return nil
	})
	g.Go(func() error { return a.register(gctx) })
	for _, work := range []func(context.Context){
		a.keeper.FinishReleases, a.endSuperseded, a.keeper.Identify, a.wire.Keep, a.trimConsoles, a.host.WatchStalls, a.keeper.Bases.Run,
		a.watchJobs, a.wire.KeepGateways, a.wire.KeepOffer, a.trimTier,
	} {
		g.Go(func() error {
			work(gctx)
			return nil
		})
	}
	g.Go(func() error {
		<-gctx.Done()
		server.Stop() // cancels calls
		return nil
	})
	return g.Wait()
}

// leave ends a clean exit: it resumes guests that are paused for a round, then detaches from all
// guests, or destroys them if the agent is mortal or ctx has ended with the cause Config.DestroyOn.
func (a *Agent) leave(ctx context.Context) error {
	destroy := a.cfg.Mortal || a.cfg.DestroyOn != nil && errors.Is(context.Cause(ctx), a.cfg.DestroyOn)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), exitBudget)
	defer cancel()
	clusters := a.host.Clusters()
	errs := make([]error, len(clusters))
	var wg sync.WaitGroup
	for i, c := range clusters {
		wg.Go(func() { errs[i] = a.keeper.Leave(ctx, c, destroy) })
	}
	wg.Wait()
	if a.cfg.Mortal {
		errs = append(errs, filler.Client{GuestsDir: a.host.GuestsDir()}.Kill(ctx))
	}
	return errors.Join(append(errs, a.wire.Close(ctx, destroy))...)
}

// EndHelpers ends the processes that outlive the agent of a state directory: the data plane and the disk filler.
// Guests lose their networks and their lazy disks, so end them first.
//
// Preconditions: no agent uses the directory.
func EndHelpers(ctx context.Context, stateDir string) error {
	host := guest.Host{Config: guest.Config{StateDir: stateDir}}
	return errors.Join(dataplane.NewClient(dataplane.Config{Dir: stateDir}).End(ctx), filler.Client{GuestsDir: host.GuestsDir()}.Kill(ctx))
}
