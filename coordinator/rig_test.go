package coordinator_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/imageio/repository"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/wait/waittest"
)

// TestMain allows twelve parallel tests by default, because they mostly wait. A flag on the
// command line overrides this.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "12"); err != nil {
		panic(err) // the testing package defines this flag
	}
	goleak.VerifyTestMain(m)
}

// patience bounds every wait of a test, so that a regression fails instead of hanging.
const patience = time.Minute

// rig is a set of coordinators and agents with one repository.
type rig struct {
	t        *testing.T
	dir      string
	repo     *repository.Repository
	store    *memstore.Store
	state    store.Store // what the coordinators use: store, unless a test puts a fault before it
	election *coordinatortest.Election
	agents   map[string]*coordinatortest.Agent
	tiered   []string // nodes whose first registration may lack the tier that they have got since
	disk     *coordinatortest.Disk
	timeouts coordinator.Timeouts
	leaseTTL time.Duration
	grace    time.Duration             // for calls in flight when a coordinator stops
	clock    clockwork.Clock           // for the schedule of checkpoints; nil: the system's
	change   func(*coordinator.Config) // changes the configuration of each coordinator; may be nil
	cut      map[string]func()         // stops each agent; its guests remain
}

// quick returns timeouts for tests with hanging nodes. They are short, but long enough for
// a machine that is busy with other tests.
func quick() coordinator.Timeouts {
	const d = 1500 * time.Millisecond
	return coordinator.Timeouts{Status: d, Create: d, Release: d, Destroy: d, Prepare: d, Cut: d, Persist: d, Finish: d}
}

// quickFor shortens only the timeout of one call, so that a busy machine cannot fail the others.
func quickFor(call coordinatortest.Call) coordinator.Timeouts {
	d := 2 * quick().Status
	timeouts := map[coordinatortest.Call]coordinator.Timeouts{
		coordinatortest.Create: {Create: d}, coordinatortest.Release: {Release: d}, coordinatortest.Destroy: {Destroy: d},
		coordinatortest.Prepare: {Prepare: d}, coordinatortest.Cut: {Cut: d}, coordinatortest.Persist: {Persist: d},
	}[call]
	timeouts.Status = patience
	return timeouts
}

const mib = 1 << 20

// newRig creates a repository and agents for these nodes, each with room for four guests.
// No coordinator is running yet.
//
// Tests that use newRig run in parallel, because they mostly wait.
func newRig(t *testing.T, nodes ...string) *rig {
	t.Helper()
	t.Parallel()
	return newLoneRig(t, nodes...)
}

// newLoneRig is newRig for tests that must not run in parallel.
func newLoneRig(t *testing.T, nodes ...string) *rig {
	t.Helper()
	dir := machinetest.MemoryDir(t)
	l := &rig{t: t, dir: dir, disk: &coordinatortest.Disk{}, leaseTTL: 10 * time.Second, grace: time.Second, agents: map[string]*coordinatortest.Agent{}, cut: map[string]func(){}}
	var err error
	if l.repo, err = repository.Create(t.Context(), l.repoConfig()); err != nil {
		t.Fatal(err)
	}
	l.removePackDirs()
	l.wipe()
	for _, name := range nodes {
		l.addAgent(name)
	}
	return l
}

// removePackDirs removes the 256 empty directories for packs. Each round lists them on each node,
// which would take much of a test's time. A writer creates the directories that it needs.
func (l *rig) removePackDirs() {
	l.t.Helper()
	dirs, err := filepath.Glob(filepath.Join(l.repoDir(), "packs", "??"))
	for _, dir := range dirs {
		err = errors.Join(err, os.Remove(dir))
	}
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *rig) repoDir() string { return filepath.Join(l.dir, "repository") }
func (l *rig) repoConfig() repository.Config {
	return repository.Config{Dir: l.repoDir(), FS: l.disk}
}
func (l *rig) socket(i int) string  { return filepath.Join(l.dir, fmt.Sprintf("c%d.sock", i)) }
func (l *rig) address(i int) string { return "unix:" + l.socket(i) }
func (l *rig) logger() hclog.Logger { return testLogger(l.t) }

// wipe discards the store and the election, but keeps the repository and the agents.
func (l *rig) wipe() {
	l.store = memstore.New(memstore.Config{})
	l.state = l.store
	l.election = coordinatortest.NewElection(l.store)
}

func (l *rig) addAgent(name string) {
	l.t.Helper()
	a, err := coordinatortest.New(l.t.Context(), coordinatortest.Config{
		Name: name, Repository: l.repoConfig(), MemoryBytes: 64 * mib,
		Coordinators: []string{l.address(0), l.address(1)}, Socket: filepath.Join(l.dir, name+".sock"),
	})
	if err != nil {
		l.t.Fatal(err)
	}
	l.agents[name] = a
	l.cut[name] = run(l.t, "agent "+name, a.Run)
	l.t.Cleanup(func() {
		for _, text := range a.Broken() {
			l.t.Errorf("the coordinator broke a promise to %s: %s", name, text)
		}
	})
}

// run runs a daemon until the returned function is called, or the test ends.
func run(t *testing.T, what string, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil && !errors.Is(err, context.Canceled) {
				t.Errorf("%s: %v", what, err)
			}
		case <-time.After(patience):
			t.Errorf("%s did not end", what)
		}
	})
	t.Cleanup(stop)
	return stop
}

// client is an operator's connection to a coordinator.
type client struct {
	api.OperatorClient
	registry api.RegistryClient
	rig      *rig
	process  *coordinator.Coordinator
	stop     func() // stops the coordinator
}

// start runs coordinator i, 0 or 1, and waits until it listens. It leads if no other
// coordinator does.
func (l *rig) start(i int) *client {
	l.t.Helper()
	cfg := coordinator.Config{
		Listen: []string{l.address(i)}, Plaintext: true,
		State:      &coordinator.State{Store: l.state, Elector: coordinatortest.Candidate{Election: l.election, Address: l.address(i)}},
		Repository: l.repoConfig(), Timeouts: l.timeouts, NodeLeaseTTL: l.leaseTTL, Clock: l.clock,
		ShutdownGrace: l.grace, Logger: l.logger().Named(fmt.Sprintf("c%d", i)),
	}
	if l.change != nil {
		l.change(&cfg)
	}
	c, err := coordinator.New(cfg)
	if err != nil {
		l.t.Fatal(err)
	}
	stop := run(l.t, fmt.Sprintf("coordinator %d", i), c.Run)
	l.await("coordinator listens", func() bool { return len(c.Addresses()) == 1 })
	cl := dial(l.t, l.address(i))
	cl.rig, cl.process, cl.stop = l, c, stop
	return cl
}

// standby is like start, but also waits until the coordinator takes part in the election,
// so that it succeeds the current leader.
func (l *rig) standby(i int) *client {
	l.t.Helper()
	c := l.start(i)
	l.await("coordinator stands for election", func() bool { return l.election.Stands(l.address(i)) })
	return c
}

func dial(t *testing.T, address string) *client {
	t.Helper()
	conn, err := grpc.NewClient(address, append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &client{OperatorClient: api.NewOperatorClient(conn), registry: api.NewRegistryClient(conn)}
}

// ready is like start, but also waits until the coordinator leads and all nodes have
// registered.
func (l *rig) ready(i int) *client {
	l.t.Helper()
	c := l.start(i)
	c.awaitNodes()
	return c
}

// awaitNodes waits until the coordinator leads and all nodes have registered.
func (c *client) awaitNodes() {
	c.rig.t.Helper()
	c.awaitLead()
	c.rig.await("all nodes are registered", func() bool { return c.alive() == len(c.rig.agents) })
	for _, name := range c.rig.tiered {
		c.rig.await(name+" has registered its tier", func() bool {
			nodes, err := c.rig.store.NodesNamed(c.rig.t.Context(), []string{name})
			return err == nil && (len(nodes) == 0 || nodes[0].GetTier() != nil)
		})
	}
}

func (c *client) awaitLead() {
	c.rig.t.Helper()
	c.rig.await("the coordinator leads", func() bool {
		_, err := c.DeleteCluster(c.rig.t.Context(), &api.DeleteClusterRequest{Name: "nobody"})
		return fault.ClassOf(err) == fault.NotFound
	})
}

func (c *client) alive() int {
	reply, err := c.ListNodes(c.rig.t.Context(), &api.ListNodesRequest{})
	if err != nil {
		return -1
	}
	n := 0
	for _, node := range reply.GetNodes() {
		if node.GetAlive() {
			n++
		}
	}
	return n
}

// park starts an operator's call, and returns when this call has reached the node at the given
// step. The node waits until release is closed, or forever if it is nil. ended receives the result
// of the operator's call.
func (l *rig) park(node string, at coordinatortest.Call, release <-chan struct{}, call func() error) (ended <-chan error) {
	arrived := make(chan struct{})
	l.agents[node].Inject(at, coordinatortest.Park(arrived, release))
	result := make(chan error, 1)
	go func() { result <- call() }()
	<-arrived
	return result
}

// await polls until cond holds.
func (l *rig) await(what string, cond func() bool) {
	l.t.Helper()
	await(l.t, what, cond)
}

func await(t *testing.T, what string, cond func() bool) {
	t.Helper()
	waittest.Until(t, patience, what, cond)
}

// specOf returns the specification of a cluster whose guests have 16 MiB each.
func specOf(name string, guests ...string) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\ndefaults:\n  memory: 16MiB\n  kernel: /boot/vmlinuz\n  nics:\n    - network: lan\nguests:\n", name)
	for _, g := range guests {
		fmt.Fprintf(&b, "  - name: %s\n", g)
	}
	return []byte(b.String())
}

func (c *client) create(name string, guests ...string) {
	c.rig.t.Helper()
	if _, err := c.CreateCluster(c.rig.t.Context(), &api.CreateClusterRequest{SpecYaml: specOf(name, guests...)}); err != nil {
		c.rig.t.Fatal(err)
	}
}

// follow reads the events of a call to the end and returns the last one.
func follow(stream grpc.ServerStreamingClient[api.Event], err error) (*api.Event, error) {
	if err != nil {
		return nil, err
	}
	var last *api.Event
	for {
		e, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			if last.GetResult() == nil {
				return nil, errors.New("no result")
			}
			return last, nil
		}
		if err != nil {
			return nil, err
		}
		last = e
	}
}

func (c *client) startCluster(name string) (*api.Cluster, error) {
	e, err := follow(c.StartCluster(c.rig.t.Context(), &api.StartClusterRequest{Name: name}))
	return e.GetCluster(), err
}

func (c *client) stopCluster(name string) (*api.Cluster, error) {
	e, err := follow(c.StopCluster(c.rig.t.Context(), &api.StopClusterRequest{Name: name}))
	return e.GetCluster(), err
}

func (c *client) checkpoint(name string) (*api.Checkpoint, error) {
	return c.checkpointCtx(c.rig.t.Context(), name)
}

func (c *client) checkpointCtx(ctx context.Context, name string) (*api.Checkpoint, error) {
	e, err := follow(c.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: name, Label: "test"}))
	return e.GetCheckpoint(), err
}

func (c *client) restart(req *api.RestartRequest) (*api.RestartReport, error) {
	e, err := follow(c.Restart(c.rig.t.Context(), req))
	return e.GetRestart(), err
}

// running creates a cluster and starts it.
func (c *client) running(name string, guests ...string) {
	c.rig.t.Helper()
	c.create(name, guests...)
	if _, err := c.startCluster(name); err != nil {
		c.rig.t.Fatal(err)
	}
}

// mustCheckpoint takes a checkpoint that must succeed.
func (c *client) mustCheckpoint(name string) *api.Checkpoint {
	c.rig.t.Helper()
	done, err := c.checkpoint(name)
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return done
}

func (c *client) state(name string) api.ClusterState {
	got, err := c.GetCluster(c.rig.t.Context(), &api.GetClusterRequest{Name: name})
	if err != nil {
		return api.ClusterState_CLUSTER_STATE_UNSPECIFIED
	}
	return got.GetState()
}

// wantState fails the test unless the cluster is in this state and its reason contains
// reason.
func (c *client) wantState(name string, want api.ClusterState, reason string) {
	c.rig.t.Helper()
	got, err := c.GetCluster(c.rig.t.Context(), &api.GetClusterRequest{Name: name})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	if got.GetState() != want || !strings.Contains(got.GetReason(), reason) {
		c.rig.t.Errorf("cluster %s is %v because of %q, want %v because of %q", name, got.GetState(), got.GetReason(), want, reason)
	}
}

// wantFault fails the test unless err has this class and contains these texts.
func wantFault(t *testing.T, err error, class fault.Class, texts ...string) {
	t.Helper()
	if fault.ClassOf(err) != class {
		t.Errorf("error %v of class %v, want class %v", err, fault.ClassOf(err), class)
		return
	}
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("error %q does not say %q", err, text)
		}
	}
}

// guests returns the cluster's guests on all nodes, as NODE/GUEST.
func (l *rig) guests(cluster string) []string {
	var all []string
	for name, a := range l.agents {
		for _, g := range a.Guests(cluster) {
			all = append(all, name+"/"+g)
		}
	}
	slices.Sort(all)
	return all
}

func (l *rig) runningGuests(cluster string) int {
	n := 0
	for _, a := range l.agents {
		n += len(a.Running(cluster))
	}
	return n
}

// memory returns the memory of a guest on any node.
func (l *rig) memory(cluster, guest string) []byte {
	l.t.Helper()
	_, m := l.find(cluster, guest)
	return m
}

func (l *rig) find(cluster, guest string) (*coordinatortest.Agent, []byte) {
	l.t.Helper()
	for _, a := range l.agents {
		if m := a.Memory(cluster, guest); m != nil {
			return a, m
		}
	}
	l.t.Fatalf("no node has guest %s of cluster %s", guest, cluster)
	return nil, nil
}

// touch changes the first byte of a guest's memory.
func (l *rig) touch(cluster, guest string, b byte) {
	l.t.Helper()
	a, _ := l.find(cluster, guest)
	a.Write(cluster, guest, 0, []byte{b})
}

// committed returns the epochs of a cluster that have a checkpoint.
func (l *rig) committed(cluster string) []uint64 {
	l.t.Helper()
	entries, err := l.repo.Checkpoints(l.t.Context(), cluster)
	if err != nil {
		l.t.Fatal(err)
	}
	var epochs []uint64
	for _, e := range entries {
		epochs = append(epochs, e.Epoch)
	}
	return epochs
}

// testLogger returns a logger that writes to t until the test ends.
func testLogger(t *testing.T) hclog.Logger {
	w := &testWriter{t: t}
	t.Cleanup(w.end)
	return hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: w, DisableTime: true})
}

type testWriter struct {
	mu    sync.Mutex
	t     *testing.T // guarded by mu
	ended bool       // guarded by mu
}

func (w *testWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.ended {
		w.t.Logf("%s", strings.TrimSpace(string(p)))
	}
	return len(p), nil
}

func (w *testWriter) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
}
