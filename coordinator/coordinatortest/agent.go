// Package coordinatortest provides a fake node agent for tests of the coordinator. It
// serves the Node service, but its guests are only a few pages of memory, which it writes
// to and reads from a real repository. It drives the real round.Member and passes the
// contract suite in apitest. It records when its caller breaks a promise of the protocol, and
// can make any call fail on request.
//
// Only tests and experiments import it.
package coordinatortest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/stats"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/protocol/round"
)

// Config holds what an Agent needs.
type Config struct {
	Name         string
	Repository   repository.Config
	MemoryBytes  uint64   // available to guests
	Coordinators []string // addresses to register with
	Socket       string   // path of the unix socket to serve on; empty: a loopback port

	Identity *identity.Identity // nil: plain text

	// These are for experiments with very many agents in one process.
	Shared     *repository.Repository // replaces Repository; nobody but these agents may add packs to it
	RetryPause time.Duration          // after a registration has failed. Default 20ms
	Stats      stats.Handler          // sees the calls that the agent serves; may be nil
	Support    *api.QEMUSupport       // what the agent reports, which is most of a real heartbeat; may be nil
}

// Agent is a fake node agent.
//
// Concurrency: safe for use by several goroutines.
type Agent struct {
	lostBase string // see LoseBase; guarded by mu

	api.UnimplementedNodeServer
	cfg  Config // immutable
	repo *repository.Repository

	news      chan struct{} // buffered 1; makes the agent register at once
	packAgeMs atomic.Uint64 // by the latest registration

	mu          sync.Mutex
	address     string                       // guarded by mu
	incarnation int                          // guarded by mu
	clusters    map[string]*cluster          // guarded by mu
	faults      map[Call][]Fault             // guarded by mu
	calls       []Call                       // in order of arrival; guarded by mu
	broken      []string                     // promises that the caller broke; guarded by mu
	ahead       time.Duration                // how far the node's clock is ahead; guarded by mu
	uncopied    uint64                       // bytes that the disks of each guest lack; guarded by mu
	arriving    *api.MemoryArrival           // see LazyMemory; guarded by mu
	withheld    []*api.SupersededIncarnation // by the latest registration; guarded by mu
	replaced    string                       // firmware that images lack; guarded by mu
	jobs        []*api.Job                   // guarded by mu
	missing     string                       // other memory that images lack; guarded by mu
	loginSecret []byte                       // guarded by mu
	jobMemory   map[string]uint64            // see LimitJob; guarded by mu
	amend       func(*api.NodeInfo)          // see Amend; guarded by mu
	consoles    atomic.Pointer[Consoles]     // see SetConsoles
	slow        atomic.Bool                  // see StoreSlowly
	vendor      string                       // see SetCPUVendor; guarded by mu
	tier        *api.NodeTier                // see UseTier; guarded by mu
	parts       []*api.ListedPart            // in that tier; guarded by mu
}

// cluster is the agent's state of one cluster.
type cluster struct {
	fence    *api.Fence
	token    round.Token // counts the fences, so that those of different stores can be compared
	retired  []uint64
	epoch    uint64 // of the current incarnation
	fencing  api.Fencing
	released bool // the guests run, and frames reach them
	clocked  bool // the guests run behind closed gates after their clocks were set
	guests   map[string]*guest
	peers    []*api.Peer
	member   *member // nil: there are no guests
	injected []*injected
	final    uint64 // epoch of the round since whose cut its guests had not run when they were ended

	// The history of all rounds, by epoch. A member only knows the newest round.
	persisted map[uint64]bool // the node has stored its image
	committed map[uint64]bool // the outcome that was reported, if any
}

// destroy ends the cluster's guests and their round.
func (c *cluster) destroy() {
	if c.member != nil && c.member.machine.GiveUpGuests() {
		c.final = uint64(c.member.machine.Epoch())
	}
	c.guests, c.member, c.released, c.clocked = map[string]*guest{}, nil, false, false
	c.injected = nil
}

// guest is a machine with a few pages of memory.
type guest struct {
	bases    map[string][]byte // base images from the repository, by disk
	spec     *api.GuestSpec
	memory   []byte
	ended    string // why the guest ended by itself; empty: it did not
	ending   api.GuestEnding
	stalled  string // why the guest stands still; empty: it does not
	frames   uint64 // frames in flight at the next cut
	injected uint64
	console  *console
}

// New opens the repository and returns an agent. Run starts it.
func New(ctx context.Context, cfg Config) (*Agent, error) {
	cfg.RetryPause = cmp.Or(cfg.RetryPause, 20*time.Millisecond)
	repo := cfg.Shared
	if repo == nil {
		var err error
		if repo, err = repository.Open(ctx, cfg.Repository); err != nil {
			return nil, err
		}
	}
	return &Agent{
		cfg: cfg, repo: repo, incarnation: 1, news: make(chan struct{}, 1), jobMemory: map[string]uint64{},
		clusters: map[string]*cluster{}, faults: map[Call][]Fault{},
	}, nil
}

// Run serves calls and registers the node until ctx ends.
func (a *Agent) Run(ctx context.Context) error {
	network, address := "tcp", "127.0.0.1:0"
	if a.cfg.Socket != "" {
		network, address = "unix", a.cfg.Socket
	}
	lis, err := net.Listen(network, address)
	if err != nil {
		return err
	}
	a.mu.Lock()
	a.address = lis.Addr().String()
	if network == "unix" {
		a.address = "unix:" + a.address
	}
	a.mu.Unlock()
	opts := []grpc.ServerOption{grpc.WaitForHandlers(true)}
	opts = append(opts, faultgrpc.ServerOptions()...)
	if a.cfg.Identity != nil {
		opts = append(opts, a.cfg.Identity.ServerOptions(identity.ServiceRules())...)
	}
	if a.cfg.Stats != nil {
		opts = append(opts, grpc.StatsHandler(a.cfg.Stats))
	}
	server := grpc.NewServer(opts...)
	api.RegisterNodeServer(server, a)
	api.RegisterTierServer(server, tierServer{agent: a})
	served := make(chan error, 1)
	go func() { served <- server.Serve(lis) }()
	err = a.register(ctx)
	<-ctx.Done()
	server.Stop()
	return errors.Join(err, <-served)
}

// register registers the node with one coordinator, or the next after a failure, until ctx
// ends.
func (a *Agent) register(ctx context.Context) error {
	creds := grpc.WithTransportCredentials(insecure.NewCredentials())
	if a.cfg.Identity != nil {
		creds = a.cfg.Identity.DialOption(identity.RoleCoordinator, "")
	}
	// Tests start agents before their coordinator, and by default gRPC dials again only after a second.
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	redial.Backoff.BaseDelay = a.cfg.RetryPause
	var conns []*grpc.ClientConn
	for _, address := range a.cfg.Coordinators {
		target := address
		if !strings.HasPrefix(address, "unix:") {
			target = "passthrough:///" + address
		}
		conn, err := grpc.NewClient(target, append(faultgrpc.DialOptions(), creds, grpc.WithConnectParams(redial))...)
		if err != nil {
			return err
		}
		defer conn.Close()
		conns = append(conns, conn)
	}
	for next := 0; ctx.Err() == nil && len(conns) > 0; {
		wait := a.cfg.RetryPause
		reply, err := api.NewRegistryClient(conns[next]).Register(ctx, &api.RegisterRequest{Node: a.info(), NewestFences: a.newestFences()})
		if err == nil {
			wait = time.Duration(reply.GetLeaseTtlMs()) * time.Millisecond / 3
			a.endSuperseded(reply)
			a.packAgeMs.Store(reply.GetMaxPackAgeMs())
		} else {
			next = (next + 1) % len(conns)
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		case <-a.news:
		}
	}
	return nil
}

// newestFences returns the newest fence of each store that the agent has obeyed.
func (a *Agent) newestFences() []*api.Fence {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []*api.Fence
	for _, c := range a.clusters {
		i := slices.IndexFunc(out, func(f *api.Fence) bool { return f.GetStore() == c.fence.GetStore() })
		switch {
		case c.fence == nil:
		case i < 0:
			out = append(out, c.fence)
		case c.fence.GetToken() > out[i].GetToken():
			out[i] = c.fence
		}
	}
	return out
}

// endSuperseded ends guests of earlier incarnations, as ordered by the coordinator.
func (a *Agent) endSuperseded(reply *api.RegisterReply) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.withheld = reply.GetWithheld()
	for _, o := range reply.GetSuperseded() {
		c, err := a.admit(o.GetCluster(), o.GetFence())
		if err == nil && c.epoch < o.GetBeforeEpoch() {
			c.destroy()
		}
	}
}

// Address returns the address on which Run serves.
func (a *Agent) Address() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.address
}

// Restarted makes the agent look as if it had restarted.
func (a *Agent) Restarted() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.incarnation++
}

// Broken returns the promises that the caller has broken.
func (a *Agent) Broken() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.broken)
}

// Running returns the running guests of a cluster.
func (a *Agent) Running(name string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[name]
	if c == nil || !c.released {
		return nil
	}
	return slices.DeleteFunc(sortedKeys(c.guests), func(g string) bool { return c.guests[g].ended != "" })
}

// endedAt is the time at which fake guests end.
var endedAt = time.Date(2026, 12, 1, 12, 3, 51, 0, time.UTC)

// End makes a guest end by itself for the reason why.
func (a *Agent) End(name, guest, why string) {
	a.EndAs(name, guest, why, api.GuestEnding_GUEST_ENDING_UNSPECIFIED)
}

// EndAs is like End, and also says how the guest has ended.
func (a *Agent) EndAs(name, guest, why string, how api.GuestEnding) {
	a.mu.Lock()
	defer a.mu.Unlock()
	g := a.clusters[name].guests[guest]
	g.ended, g.ending = why, how
}

// Fencing returns the policy with which the cluster's guests were created, and whether the latest
// registration has withheld their lease.
func (a *Agent) Fencing(name string) (policy api.Fencing, withheld bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[name]
	return c.fencing, slices.ContainsFunc(a.withheld, func(s *api.SupersededIncarnation) bool {
		return s.GetCluster() == name && c.epoch < s.GetBeforeEpoch()
	})
}

// Stall makes the agent report a guest as paused for the reason why, until why is empty.
func (a *Agent) Stall(name, guest, why string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.clusters[name].guests[guest].stalled = why
}

// Lack makes the images of all guests lack memory blocks: firmware that the node replaces,
// and other blocks.
func (a *Agent) Lack(replaced, missing string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.replaced, a.missing = replaced, missing
}

// LazyDisks makes all guests report that so many bytes of their disks are missing.
func (a *Agent) LazyDisks(missing uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.uncopied = missing
}

// LazyMemory makes all guests report that their memory is arriving, until m is nil.
func (a *Agent) LazyMemory(m *api.MemoryArrival) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.arriving = m
}

// Guests returns all guests of a cluster, running or not.
func (a *Agent) Guests(name string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[name]; c != nil {
		return sortedKeys(c.guests)
	}
	return nil
}

// Memory returns a copy of a guest's memory, or nil if the guest is not on this node.
func (a *Agent) Memory(name, guest string) []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[name]
	if c == nil || c.guests[guest] == nil {
		return nil
	}
	return slices.Clone(c.guests[guest].memory)
}

// Write changes a guest's memory at off, as the guest itself would.
func (a *Agent) Write(name, guest string, off int, data []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	copy(a.clusters[name].guests[guest].memory[off:], data)
}

// Epoch returns the epoch in which the cluster's current incarnation began.
func (a *Agent) Epoch(name string) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[name]; c != nil {
		return c.epoch
	}
	return 0
}

// Peers returns the names of the peers with which the cluster's guests were created.
func (a *Agent) Peers(name string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	var names []string
	if c := a.clusters[name]; c != nil {
		for _, p := range c.peers {
			names = append(names, p.GetNode())
		}
	}
	return names
}

// PeerCards returns the number of NICs of these peers.
func (a *Agent) PeerCards(name string) (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[name]; c != nil {
		for _, p := range c.peers {
			n += len(p.GetCards())
		}
	}
	return n
}

// BeginJob makes the node report an attempt, in place of others of its job.
func (a *Agent) BeginJob(attempt *api.Job) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.jobs = append(slices.DeleteFunc(a.jobs, attempt.Same), attempt)
	select {
	case a.news <- struct{}{}:
	default:
	}
}

// LimitJob makes the node report that a job may use so much memory.
func (a *Agent) LimitJob(id string, bytes uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.jobMemory[id] = bytes
}

// EndJob undoes BeginJob, and destroys the job's guests.
func (a *Agent) EndJob(job *api.Job) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.jobs = slices.DeleteFunc(a.jobs, job.Same)
	for _, c := range a.clusters {
		for _, g := range c.guests {
			if g.spec.GetJob().Same(job) {
				c.destroy()
			}
		}
	}
}

// Lose drops all guests, like a machine that has lost power.
func (a *Agent) Lose() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.clusters = map[string]*cluster{}
	a.incarnation++
}

// Amend makes f change all that the node says about itself from now on. f must not call the agent.
func (a *Agent) Amend(f func(*api.NodeInfo)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.amend = f
}

// SetCPUVendor gives the node KVM, and processors of a vendor.
func (a *Agent) SetCPUVendor(vendor string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.vendor = vendor
}

func (a *Agent) info() *api.NodeInfo {
	a.mu.Lock()
	defer a.mu.Unlock()
	info := &api.NodeInfo{
		Features: features(), Jobs: slices.Clone(a.jobs), JobMemoryBytes: maps.Clone(a.jobMemory),
		Tier: proto.CloneOf(a.tier),
		Name: a.cfg.Name, Address: a.address, FabricAddress: "127.0.0.1:1", MemoryBytes: a.cfg.MemoryBytes,
		MemoryFreeBytes: a.cfg.MemoryBytes - a.used(), Cpus: 8, QemuVersion: "7.2.22", Kernel: "6.18",
		Version: "test", Incarnation: fmt.Sprintf("%s-%d", a.cfg.Name, a.incarnation), QemuSupport: a.cfg.Support,
		Kvm: a.vendor != "", CpuVendor: a.vendor,
	}
	for _, name := range sortedKeys(a.clusters) {
		c := a.clusters[name]
		for _, g := range sortedKeys(c.guests) {
			state := api.GuestState_GUEST_STATE_PAUSED
			if (c.released || c.clocked) && c.guests[g].stalled == "" {
				state = api.GuestState_GUEST_STATE_RUNNING
			}
			spec := c.guests[g].spec
			info.Guests = append(info.Guests, &api.GuestStatus{
				Cluster: name, Name: g, Node: a.cfg.Name, State: state, MemoryBytes: spec.GetMemoryBytes(), Vcpus: spec.GetVcpus(), Pid: 1,
				Epoch: c.epoch, Reason: c.guests[g].stalled, DiskMissingBytes: a.uncopied, Memory: a.arriving,
			})
			if ended := c.guests[g].ended; ended != "" {
				last := info.Guests[len(info.Guests)-1]
				last.State, last.Reason, last.EndedUnixNs = api.GuestState_GUEST_STATE_DEAD, ended, endedAt.UnixNano()
				last.Ending = c.guests[g].ending
			} else if c.guests[g].stalled != "" && a.arriving.GetWaiting() && a.arriving.GetDamaged() {
				info.Guests[len(info.Guests)-1].Ending = api.GuestEnding_GUEST_ENDING_HUNG
			}
		}
	}
	if a.amend != nil {
		a.amend(info)
	}
	return info
}

// used returns the memory that is used by guests.
//
// Preconditions: mu is held.
func (a *Agent) used() uint64 {
	var sum uint64
	for _, c := range a.clusters {
		sum += c.memory()
	}
	return sum
}

// memory returns the memory of the cluster's guests.
//
// Preconditions: the agent's mu is held.
func (c *cluster) memory() (sum uint64) {
	for _, g := range c.guests {
		sum += g.spec.GetMemoryBytes()
	}
	return sum
}

// admit returns the cluster for a call with this fence, or an error if the coordinator has
// been deposed.
//
// Preconditions: mu is held.
func (a *Agent) admit(name string, f *api.Fence) (*cluster, error) {
	if f.GetToken() == 0 || f.GetStore() == 0 {
		a.broken = append(a.broken, "call without a fence")
		return nil, fault.New(fault.Invalid, "fence: token or store missing")
	}
	c := a.clusters[name]
	if c == nil {
		c = &cluster{guests: map[string]*guest{}, persisted: map[uint64]bool{}, committed: map[uint64]bool{}}
		a.clusters[name] = c
	}
	switch {
	case slices.Contains(c.retired, f.GetStore()), c.fence.GetStore() == f.GetStore() && f.GetToken() < c.fence.GetToken():
		return nil, fault.New(fault.Stale, "coordinator was deposed (token %d, newest %d)", f.GetToken(), c.fence.GetToken())
	case c.fence != nil && c.fence.GetStore() != f.GetStore():
		c.retired = append(c.retired, c.fence.GetStore())
	}
	if !proto.Equal(c.fence, f) {
		c.fence = f
		c.token++
	}
	return c, nil
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// features returns those of a real agent, except lazy memory: an Agent restores all at once, after DestroyGuests.
func features() []string {
	return slices.DeleteFunc(api.Features(), func(f string) bool { return f == api.FeatureLazyMemory })
}

// MaxPackAge returns the age of packs that the leader has allowed at the latest registration.
func (a *Agent) MaxPackAge() time.Duration {
	return time.Duration(a.packAgeMs.Load()) * time.Millisecond
}
