// Package nodes tests node agents with Linux guests that check themselves. The agents run in the
// process of the tests, which take the place of the coordinator.
package nodes

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/experiments/guests"
	"fermata/imageio/repository"
	"fermata/nodeagent"
	"fermata/nodeagent/nodeagenttest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

func TestMain(m *testing.M) { nodeagenttest.Main(m) }

const (
	bootBudget = 2 * time.Minute
	stepBudget = 30 * time.Second
)

// rig runs agents on loopback and calls them as a coordinator does.
type rig struct {
	t     *testing.T
	repo  string
	app   guests.Cluster
	disks []*api.DiskSpec // of every guest
	nodes map[string]*rigNode
	fence *api.Fence
}

type rigNode struct {
	name   string
	cfg    nodeagent.Config
	client api.NodeClient
	cancel context.CancelFunc
	done   chan error
}

func newRig(t *testing.T, names ...string) *rig {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage)
	r := &rig{
		t: t, repo: filepath.Join(t.TempDir(), "repository"), nodes: map[string]*rigNode{},
		fence: &api.Fence{Token: 1, Store: 1},
		app:   guests.Cluster{Count: 2, Work: guests.RunCanary, Canary: guests.Canary{Rate: 200, SizeBytes: 200, Length: time.Hour}, Tick: 50 * time.Millisecond},
	}
	if _, err := repository.Create(t.Context(), repository.Config{Dir: r.repo}); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		r.add(name)
		r.start(name)
	}
	t.Cleanup(func() {
		for _, n := range r.nodes {
			r.stop(n.name)
		}
	})
	return r
}

// add adds a node without starting its agent.
func (r *rig) add(name string) *rigNode {
	t := r.t
	mem, err := os.MkdirTemp("/dev/shm", "fermata-agent-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.stop(name)
		if err := os.RemoveAll(mem); err != nil {
			t.Error(err)
		}
	})
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n := &rigNode{name: name, cfg: nodeagent.Config{
		Name: name, StateDir: filepath.Join(t.TempDir(), name), MemoryDir: mem, Repository: repository.Config{Dir: r.repo},
		Listen: nodeagenttest.FreeAddress(t), FabricListen: nodeagenttest.FreeAddress(t), Plaintext: true, AllowedPaths: []string{"/"},
		MemoryBytes: 1 << 30, CaptureBytes: 1 << 30, Watchdog: []string{exe, "watchdog"}, DataPlane: []string{exe, "data-plane"}, DestroyOn: context.Canceled,
		Logger: hclog.New(&hclog.LoggerOptions{Name: name, Level: hclog.Debug, Output: testWriter{t}}),
	}}
	r.nodes[name] = n
	return n
}

// testWriter writes log lines to the log of a test.
type testWriter struct{ t *testing.T }

func (w testWriter) Write(b []byte) (int, error) {
	w.t.Log(string(bytes.TrimRight(b, "\n")))
	return len(b), nil
}

func (r *rig) start(name string) {
	r.t.Helper()
	n := r.nodes[name]
	a, err := nodeagent.New(n.cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel, n.done = cancel, make(chan error, 1)
	go func(done chan<- error) { done <- a.Run(ctx) }(n.done)
	conn, err := grpc.NewClient(n.cfg.Listen, append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close() })
	n.client = api.NewNodeClient(conn)
	waittest.Until(r.t, stepBudget, "agent "+name+" to answer", func() bool {
		_, err := n.client.Describe(r.t.Context(), &api.DescribeRequest{})
		return err == nil
	})
}

// stop ends an agent in the same way as a signal does.
func (r *rig) stop(name string) {
	r.t.Helper()
	n := r.nodes[name]
	if n.cancel == nil {
		return
	}
	n.cancel()
	n.cancel = nil
	select {
	case err := <-n.done:
		if err != nil {
			r.t.Errorf("agent %s: %v", name, err)
		}
	case <-time.After(stepBudget):
		r.t.Errorf("agent %s is still running %s after it was told to exit", name, stepBudget)
	}
}

// killDataPlane kills the data plane of a node and waits until the agent has started another one.
func (r *rig) killDataPlane(node string) {
	r.t.Helper()
	pid := func() (int, error) {
		text, err := os.ReadFile(filepath.Join(r.nodes[node].cfg.StateDir, "data-plane.pid"))
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(strings.TrimSpace(string(text)))
	}
	first, err := pid()
	if err != nil {
		r.t.Fatal(err)
	}
	if err := syscall.Kill(first, syscall.SIGKILL); err != nil {
		r.t.Fatal(err)
	}
	waittest.Until(r.t, stepBudget, "another data plane", func() bool {
		now, err := pid()
		return err == nil && now != first
	})
}

func (r *rig) spec(index int) *api.GuestSpec {
	dir := mustrun.GuestDir(r.t)
	return &api.GuestSpec{
		Name: guests.Name(index), Accel: "tcg", Machine: "pc-q35-7.2", Cpu: "qemu64", MemoryBytes: 128 << 20, Vcpus: 1,
		Kernel: filepath.Join(dir, "vmlinuz"), Initrd: filepath.Join(dir, "initrd.img"), Cmdline: r.app.Cmdline(index),
		Nics:  []*api.NICSpec{{Name: "net0", Network: "lan", Mac: guests.MAC(index, 0).String()}},
		Disks: r.disks,
	}
}

// create creates the guests on the nodes that where names, by index of guest, and releases them. It
// returns how many recorded frames were injected.
func (r *rig) create(epoch uint64, where map[int]string, images map[string]*api.GuestImage, packs []string) (injected uint64) {
	r.t.Helper()
	var peers []*api.Peer
	for _, n := range r.nodes {
		p := &api.Peer{Node: n.name, FabricAddress: n.cfg.FabricListen}
		for i, node := range where {
			if node == n.name {
				p.Cards = append(p.Cards, &api.PeerCard{Network: "lan", Mac: guests.MAC(i, 0)})
			}
		}
		peers = append(peers, p)
	}
	for _, n := range r.nodes {
		req := &api.CreateGuestsRequest{Fence: r.fence, Cluster: "c", Epoch: epoch, Packs: packs}
		for i, node := range where {
			if node != n.name {
				continue
			}
			req.Guests = append(req.Guests, r.spec(i))
			if images != nil {
				req.Images = append(req.Images, images[guests.Name(i)])
			}
		}
		for _, p := range peers {
			if p.Node != n.name {
				req.Peers = append(req.Peers, p)
			}
		}
		stream, err := n.client.CreateGuests(r.t.Context(), req)
		if err != nil {
			r.t.Fatal(err)
		}
		for {
			u, err := stream.Recv()
			if err == io.EOF {
				break
			}
			if err != nil {
				r.t.Fatalf("create on %s: %v", n.name, err)
			}
			injected += u.FramesInjected
		}
	}
	for _, n := range r.nodes {
		if _, err := n.client.ReleaseGuests(r.t.Context(), &api.ReleaseGuestsRequest{Fence: r.fence, Cluster: "c"}); err != nil {
			r.t.Fatal(err)
		}
	}
	return injected
}

// check asks a node whether it could create guests.
func (r *rig) check(node string, req *api.CheckGuestsRequest) error {
	stream, err := r.nodes[node].client.CheckGuests(r.t.Context(), req)
	for err == nil {
		var u *api.CheckGuestsUpdate
		if u, err = stream.Recv(); u.GetChecked() {
			return nil
		}
	}
	return err
}

func (r *rig) destroy() {
	r.t.Helper()
	for _, n := range r.nodes {
		if _, err := n.client.DestroyGuests(r.t.Context(), &api.DestroyGuestsRequest{Fence: r.fence, Cluster: "c"}); err != nil {
			r.t.Fatal(err)
		}
	}
}

// console returns what guest index has printed on its node.
func (r *rig) console(node string, index int) []byte {
	stream, err := r.nodes[node].client.ReadConsole(r.t.Context(), &api.ConsoleRequest{Cluster: "c", Guest: guests.Name(index)})
	if err != nil {
		return nil
	}
	var out []byte
	for {
		chunk, err := stream.Recv()
		if err != nil {
			return out
		}
		out = append(out, chunk.Data...)
	}
}

// ticks returns the heartbeats that a guest has printed on its console.
func ticks(console []byte) []guests.Tick {
	var out []guests.Tick
	for text := range bytes.Lines(console) {
		if line, ok := guests.Parse(string(text)); ok {
			if tick, ok := line.Body.(guests.Tick); ok {
				out = append(out, tick)
			}
		}
	}
	return out
}

// canary returns the last status that a guest's canary has printed.
func canary(console []byte) (last guests.CanaryStatus) {
	for text := range bytes.Lines(console) {
		if line, ok := guests.Parse(string(text)); ok {
			if c, ok := line.Body.(guests.CanaryStatus); ok {
				last = c
			}
		}
	}
	return last
}

// onAll calls f for all nodes concurrently and returns the errors by node.
func (r *rig) onAll(f func(n *rigNode) error) map[string]error {
	var mu sync.Mutex
	errs := map[string]error{}
	var wg sync.WaitGroup
	for _, n := range r.nodes {
		wg.Go(func() {
			err := f(n)
			mu.Lock()
			errs[n.name] = err
			mu.Unlock()
		})
	}
	wg.Wait()
	return errs
}

func (r *rig) mustAll(what string, f func(n *rigNode) error) {
	r.t.Helper()
	for name, err := range r.onAll(f) {
		if err != nil {
			r.t.Fatalf("%s on %s: %v", what, name, err)
		}
	}
}

func (r *rig) round(epoch uint64) *api.Round {
	return &api.Round{Fence: r.fence, Cluster: "c", Epoch: epoch}
}

func (r *rig) prepare(epoch uint64) {
	r.t.Helper()
	var names []string
	for name := range r.nodes {
		names = append(names, name)
	}
	r.mustAll("prepare", func(n *rigNode) error {
		_, err := n.client.PrepareRound(r.t.Context(), &api.PrepareRoundRequest{Round: r.round(epoch), Nodes: names, PauseBudgetMs: 10_000})
		return err
	})
}

// checkpoint takes a checkpoint and returns its images by guest, its packs and its reports.
func (r *rig) checkpoint(epoch uint64) (map[string]*api.GuestImage, []string, []*api.GuestReport) {
	r.t.Helper()
	r.prepare(epoch)
	r.mustAll("cut", func(n *rigNode) error {
		_, err := n.client.CutRound(r.t.Context(), &api.CutRoundRequest{Round: r.round(epoch)})
		return err
	})
	var mu sync.Mutex
	images := map[string]*api.GuestImage{}
	var packs []string
	var reports []*api.GuestReport
	r.mustAll("persist", func(n *rigNode) error {
		stream, err := n.client.PersistRound(r.t.Context(), &api.PersistRoundRequest{Round: r.round(epoch)})
		if err != nil {
			return err
		}
		for {
			u, err := stream.Recv()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			if u.Image == nil {
				continue
			}
			mu.Lock()
			for _, g := range u.Image.Guests {
				images[g.Guest] = g
			}
			packs = append(packs, u.Image.Packs...)
			reports = append(reports, u.Image.Reports...)
			mu.Unlock()
		}
	})
	r.mustAll("finish", func(n *rigNode) error {
		_, err := n.client.FinishRound(r.t.Context(), &api.FinishRoundRequest{Round: r.round(epoch), Committed: true})
		return err
	})
	slices.Sort(packs)
	return images, slices.Compact(packs), reports
}

// running waits until all guests print heartbeats and their canaries have heard each other.
func (r *rig) running(where map[int]string) {
	r.t.Helper()
	for i, node := range where {
		waittest.Until(r.t, bootBudget, fmt.Sprintf("guest %d on %s to send and receive", i, node), func() bool {
			c := r.console(node, i)
			return len(ticks(c)) > 3 && canary(c).Received > 100
		})
	}
}

// TestAgents_CheckpointAndRestartElsewhere checkpoints two guests on two nodes under load, destroys
// them and restores each on the other node. The canary notices every datagram that is lost,
// duplicated or reordered.
func TestAgents_CheckpointAndRestartElsewhere(t *testing.T) {
	r := newRig(t, "n1", "n2")
	before := map[int]string{1: "n1", 2: "n2"}
	r.create(1, before, nil, nil)
	r.running(before)

	images, packs, reports := r.checkpoint(2)
	var recorded uint64
	for _, rep := range reports {
		t.Logf("%s on %s: pause %d µs (stop %d, devices %d, memory %d, channels %d, resume %d), gate %d, frames %d, non-zero %d of %d",
			rep.Name, rep.Node, rep.PauseUs, rep.StopUs, rep.DevicesUs, rep.MemoryUs, rep.ChannelsUs, rep.ResumeUs, rep.GateUs, rep.FramesRecorded, rep.NonZeroBytes, rep.RawBytes)
		recorded += rep.FramesRecorded
		if rep.PauseUs == 0 || rep.NonZeroBytes == 0 || rep.UndrainedNics != 0 {
			t.Errorf("report %v, want a pause, non-zero memory and no undrained NIC", rep)
		}
	}
	// The checkpoint has not disturbed the guests.
	for i, node := range before {
		last := len(ticks(r.console(node, i)))
		waittest.Until(r.t, stepBudget, "guest to continue", func() bool { return len(ticks(r.console(node, i))) > last+5 })
		if c := canary(r.console(node, i)); c.Doubled != 0 || c.Reordered != 0 || c.Missing != 0 {
			t.Errorf("canary after the checkpoint: %+v, want no datagram missing, doubled or reordered", c)
		}
	}
	// While the guests run, the nodes can check that these images can be restored.
	after := map[int]string{1: "n2", 2: "n1"}
	for i, node := range after {
		create := &api.CreateGuestsRequest{
			Cluster: "c", Epoch: 3, Guests: []*api.GuestSpec{r.spec(i)}, Images: []*api.GuestImage{images[guests.Name(i)]}, Packs: packs,
		}
		if err := r.check(node, &api.CheckGuestsRequest{Create: create, ReadData: true}); err != nil {
			t.Errorf("check of guest %d on %s: %v, want no error", i, node, err)
		}
	}
	r.destroy()

	if injected := r.create(3, after, images, packs); injected != recorded {
		t.Errorf("%d frames recorded, but %d injected", recorded, injected)
	}
	for i, node := range after {
		waittest.Until(r.t, stepBudget, "restored guest to tick", func() bool { return len(ticks(r.console(node, i))) > 20 })
		c := r.console(node, i)
		for j, tick := range ticks(c) {
			if first := ticks(c)[0].N; tick.N != first+uint64(j) {
				t.Errorf("guest %d: heartbeat %d follows heartbeat %d", i, tick.N, first+uint64(j)-1)
			}
		}
		waittest.Until(r.t, stepBudget, "restored canary to receive", func() bool { return canary(r.console(node, i)).Received > 0 })
		if s := canary(r.console(node, i)); s.Doubled != 0 || s.Reordered != 0 || s.Missing != 0 || s.Corrupt != 0 {
			t.Errorf("canary after the restart: %+v, want no datagram missing, doubled, reordered or corrupt", s)
		}
	}
	r.destroy()
	for _, n := range r.nodes {
		info, err := n.client.Describe(t.Context(), &api.DescribeRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if len(info.Guests) != 0 || info.MemoryFreeBytes != info.MemoryBytes {
			t.Errorf("node %s after destroy: %v, want no guests and all memory free", n.name, info)
		}
	}
}

// TestAgents_SilentMemberLetsAllRun cuts on one node only. That node gets no marker from the other
// one, and must resume its guest when the pause budget is exhausted.
func TestAgents_SilentMemberLetsAllRun(t *testing.T) {
	r := newRig(t, "n1", "n2")
	where := map[int]string{1: "n1", 2: "n2"}
	r.create(1, where, nil, nil)
	r.running(where)
	names := []string{"n1", "n2"}
	for _, n := range r.nodes {
		if _, err := n.client.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: r.round(2), Nodes: names, PauseBudgetMs: 1000}); err != nil {
			t.Fatal(err)
		}
	}
	_, err := r.nodes["n1"].client.CutRound(t.Context(), &api.CutRoundRequest{Round: r.round(2)})
	if err == nil {
		t.Fatal("a cut without the other node's marker succeeded")
	}
	t.Logf("refused with: %v", err)
	for i, node := range where {
		last := len(ticks(r.console(node, i)))
		waittest.Until(r.t, stepBudget, "guest to continue", func() bool { return len(ticks(r.console(node, i))) > last+5 })
	}
	r.mustAll("finish", func(n *rigNode) error {
		_, err := n.client.FinishRound(t.Context(), &api.FinishRoundRequest{Round: r.round(2)})
		return err
	})
	// The next round works.
	if images, _, _ := r.checkpoint(3); len(images) != 2 {
		t.Errorf("%d images after an aborted round, want 2", len(images))
	}
	for i, node := range where {
		if c := canary(r.console(node, i)); c.Doubled != 0 || c.Reordered != 0 {
			t.Errorf("canary after an aborted and a committed round: %+v, want no datagram doubled or reordered", c)
		}
	}
}

// TestAgent_FindsItsGuestsAgain stops an agent while its guests run and starts another one in its
// place.
func TestAgent_FindsItsGuestsAgain(t *testing.T) {
	r := newRig(t, "n1")
	n := r.nodes["n1"]
	n.cfg.DestroyOn = nil
	r.stop("n1")
	r.start("n1")
	where := map[int]string{1: "n1", 2: "n1"}
	r.create(1, where, nil, nil)
	r.running(where)

	// The new agent finds neither the repository nor the QEMU binary, as if both were being
	// replaced.
	r.stop("n1")
	n.cfg.DestroyOn = context.Canceled // for the end of the test
	n.cfg.QEMU = filepath.Join(t.TempDir(), "qemu")
	away := r.repo + ".away"
	if err := os.Rename(r.repo, away); err != nil {
		t.Fatal(err)
	}
	r.start("n1")
	info, err := n.client.Describe(t.Context(), &api.DescribeRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(info.RepositoryProblem, r.repo) {
		t.Errorf("repository problem %q, want one that names %s", info.RepositoryProblem, r.repo)
	}
	if len(info.Guests) != 2 || info.Guests[0].State != api.GuestState_GUEST_STATE_RUNNING {
		t.Fatalf("guests after the agent's restart: %v, want two, running", info.Guests)
	}
	for _, g := range info.Guests {
		r.wantConfined(g)
	}
	before := canary(r.console("n1", 1)).Received
	waittest.Until(r.t, stepBudget, "traffic to continue", func() bool { return canary(r.console("n1", 1)).Received > before+500 })
	// The data plane has kept forwarding frames while no agent was running.
	if c := canary(r.console("n1", 1)); c.Doubled != 0 || c.Reordered != 0 || c.Missing != 0 {
		t.Errorf("canary after the agent's restart: %+v, want no datagram missing, doubled or reordered", c)
	}
	_, err = n.client.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: r.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 10_000, SkewBudgetMs: 5_000})
	if err == nil || !strings.Contains(err.Error(), "node n1 cannot use its repository: there is no repository in "+r.repo) {
		t.Errorf("checkpoint without a repository: %v, want an error that names it", err)
	}
	if err := os.Rename(away, r.repo); err != nil {
		t.Fatal(err)
	}
	waittest.Until(r.t, stepBudget, "the repository to be open", func() bool {
		info, err := n.client.Describe(t.Context(), &api.DescribeRequest{})
		return err == nil && info.RepositoryProblem == ""
	})
	if images, _, _ := r.checkpoint(3); len(images) != 2 {
		t.Errorf("%d images, want 2", len(images))
	}
}

// TestLong_Agent_ReplacesItsDataPlane kills a node's data plane while its agent runs. The agent connects
// the guests to a new one, and no frame is delivered twice. It takes about 1 minute.
func TestLong_Agent_ReplacesItsDataPlane(t *testing.T) {
	r := newRig(t, "n1", "n2")
	where := map[int]string{1: "n1", 2: "n2"}
	r.create(1, where, nil, nil)
	r.running(where)
	r.checkpoint(2)
	before := canary(r.console("n2", 2)).Received
	r.killDataPlane("n1")
	waittest.Until(r.t, stepBudget, "traffic to continue", func() bool { return canary(r.console("n2", 2)).Received > before+500 })
	for i, node := range where {
		if c := canary(r.console(node, i)); c.Doubled != 0 || c.Reordered != 0 {
			t.Errorf("canary of guest %d after the death of a data plane: %+v, want no datagram doubled or reordered", i, c)
		}
	}
	if images, _, _ := r.checkpoint(3); len(images) != 2 {
		t.Errorf("%d images, want 2", len(images))
	}
}

// TestAgent_KnowsWhyAGuestEnded has a guest power itself off.
func TestAgent_KnowsWhyAGuestEnded(t *testing.T) {
	r := newRig(t, "n1")
	n := r.nodes["n1"]
	r.app = guests.Cluster{Count: 1, Work: guests.RunMPI, MPI: guests.MPI{Side: 64, Iterations: 2, Every: 1}, PowerOff: true}
	r.create(1, map[int]string{1: "n1"}, nil, nil)
	var g *api.GuestStatus
	waittest.Until(r.t, bootBudget, "the guest to power itself off", func() bool {
		info, err := n.client.Describe(t.Context(), &api.DescribeRequest{})
		if err != nil || len(info.Guests) != 1 {
			t.Fatalf("%v, %v", info, err)
		}
		g = info.Guests[0]
		return g.State == api.GuestState_GUEST_STATE_DEAD && g.Reason != ""
	})
	if g.Reason != "it powered itself off" || g.EndedUnixNs == 0 {
		t.Errorf("status %v, want the reason and the time of the guest's end", g)
	}
}

// TestAgent_FencesOutDeposedCoordinators also covers the coordinator of a store that was replaced.
func TestAgent_FencesOutDeposedCoordinators(t *testing.T) {
	r := newRig(t, "n1")
	client := r.nodes["n1"].client
	try := func(store, token uint64) error {
		_, err := client.DestroyGuests(t.Context(), &api.DestroyGuestsRequest{Fence: &api.Fence{Store: store, Token: token}, Cluster: "c"})
		return err
	}
	for _, step := range []struct {
		store, token uint64
		stale        bool
	}{
		{1, 10, false}, {1, 9, true}, {1, 10, false}, {1, 11, false},
		{2, 3, false}, // etcd was set up again from scratch
		{1, 12, true}, // a coordinator of the old etcd comes back
		{2, 3, false}, {2, 2, true},
	} {
		if err := try(step.store, step.token); (fault.ClassOf(err) == fault.Stale) != step.stale || (err != nil) != step.stale {
			t.Errorf("store %d token %d: %v, want stale %t", step.store, step.token, err, step.stale)
		}
	}
}

// wantConfined checks that the QEMU of a guest runs as another user, with a system call filter, and
// in its own cgroup if this machine has cgroups.
func (r *rig) wantConfined(g *api.GuestStatus) {
	r.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", g.Pid))
	if err != nil {
		r.t.Fatal(err)
	}
	if strings.Contains(string(status), "Uid:\t0\t") || !strings.Contains(string(status), "Seccomp:\t2\n") {
		r.t.Errorf("QEMU of guest %s is not confined:\n%s", g.Name, status)
	}
	in, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", g.Pid))
	if err != nil {
		r.t.Fatal(err)
	}
	if !strings.Contains(string(in), "0::") {
		return // no cgroup of version 2 on this machine
	}
	if want := fmt.Sprintf("/%s.%s\n", g.Cluster, g.Name); !strings.Contains(string(in), want) {
		r.t.Errorf("QEMU of guest %s is in\n%swant a cgroup %s", g.Name, in, want)
	}
}
