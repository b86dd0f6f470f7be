package dataplane

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
	"fermata/internal/machinetest"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/internal/consolelog"
	"fermata/protocol/outside"
)

// traffic has a guest send to another until stop is called, which waits for the last frame.
func traffic(t *testing.T, from, to *card) (stop func()) {
	t.Helper()
	quit, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-quit:
				return
			default:
				from.send(to.id)
			}
		}
	}()
	return func() {
		t.Helper()
		close(quit)
		<-ended
		await(t, "the last frame", func() bool {
			got := to.got()
			return len(got) > 0 && got[len(got)-1] == from.sent
		})
	}
}

// checkOnce checks that no frame came twice or out of order, and returns the number of missing
// frames.
func checkOnce(t *testing.T, to *card) (missing int) {
	t.Helper()
	var newest uint64
	for _, n := range to.got() {
		if n <= newest {
			t.Fatalf("frame %d came after frame %d: duplicated or reordered", n, newest)
		}
		missing += int(n - newest - 1)
		newest = n
	}
	return missing
}

// TestProcess_AgentsComeAndGo replaces the agents of both nodes ten times under traffic. No frame
// may be lost, duplicated or reordered.
func TestProcess_AgentsComeAndGo(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	cards := cluster(t, &n1.planeNode, &n2.planeNode)
	first := n2.client.Incarnation()
	stop := traffic(t, cards[0], cards[1])
	for range 10 {
		for _, n := range []*processNode{n1, n2} {
			before := len(cards[1].got())
			await(t, "traffic", func() bool { return len(cards[1].got()) > before+200 })
			n.restart()
			// An agent repeats these calls for the clusters in its journal. They must change
			// nothing.
			must(t, n.plane.ContinueCluster(testCluster, 1, 1))
			must(t, n.plane.SetPeers(testCluster, peersOf([]*planeNode{&n1.planeNode, &n2.planeNode})))
		}
	}
	stop()
	if missing := checkOnce(t, cards[1]); missing != 0 {
		t.Errorf("%d of %d frames lost, want none", missing, cards[0].sent)
	}
	if now := n2.client.Incarnation(); now != first {
		t.Errorf("incarnation %s after the agents were replaced, want %s as before", now, first)
	}
}

// TestProcess_KeepsColoursAndInjectedFrames restarts the agent after a cut. An uplink must still
// hold the frames that a guest sends afterwards, and the injected frames of a restored guest must
// still be queued.
func TestProcess_KeepsColoursAndInjectedFrames(t *testing.T) {
	n := newProcessNode(t, "n1")
	cards := cluster(t, &n.planeNode)
	restored := newCard(t, 2, false)
	must(t, restored.join(&n.planeNode, true))
	must(t, n.plane.Inject(testCluster, nicOf(2), [][]byte{frameTo(9, 2, 1), frameTo(9, 2, 2)}))
	must(t, n.plane.BeginCut(testCluster, 2, []string{"n1"}, time.Second))
	for id := 1; id <= 2; id++ {
		gate(t, n.plane, testCluster, guestName(id), time.Minute)
		must(t, n.plane.PassCut(t.Context(), testCluster, 2, guestName(id)))
	}
	must(t, n.plane.SendMarkers(t.Context(), testCluster, 2))
	n.plane.EndCut(testCluster, 2)
	must(t, n.plane.Ungate(testCluster, guestName(1)))
	n.restart()
	if !portOf(t, &n.planeNode, 2).Gated {
		t.Error("the gate of a guest that was not released is open")
	}
	if s, err := n.plane.ClusterStats(testCluster); err != nil || s.Epoch != 2 {
		t.Errorf("epoch %d, %v, want 2", s.Epoch, err)
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	must(t, err)
	bridge := os.NewFile(uintptr(fds[1]), "outside")
	defer bridge.Close()
	must(t, n.plane.AttachUplink(fabric.UplinkConfig{
		Cluster: testCluster, Network: "net", Outside: outside.Hold, Device: os.NewFile(uintptr(fds[0]), "uplink"),
	}))
	n.plane.Durable(testCluster, 2)
	cards[0].send(99)
	await(t, "the frame at the uplink", func() bool {
		s, err := n.plane.ClusterStats(testCluster)
		return err == nil && s.Uplinks[0].Waiting == 1 && s.Uplinks[0].Sent == 0
	})
	must(t, n.plane.Ungate(testCluster, guestName(2)))
	await(t, "the injected frames", func() bool { return len(restored.got()) >= 2 })
	if got := restored.got(); !slices.Equal(got[:2], []uint64{1, 2}) {
		t.Errorf("received %v, want the injected frames first", got)
	}
}

// TestProcess_AbandonsTheCutOfADeadAgent checks that the gates that an agent closed for a cut open
// when it dies, so that its guests have their network while no agent runs.
func TestProcess_AbandonsTheCutOfADeadAgent(t *testing.T) {
	n := newProcessNode(t, "n1")
	cards := cluster(t, &n.planeNode)
	other := newCard(t, 2, false)
	must(t, other.join(&n.planeNode, false))
	unreleased := newCard(t, 3, false)
	must(t, unreleased.join(&n.planeNode, true))
	must(t, n.plane.BeginCut(testCluster, 2, []string{"n1"}, time.Minute))
	gate(t, n.plane, testCluster, guestName(1), time.Minute)
	must(t, n.plane.PassCut(t.Context(), testCluster, 2, guestName(1)))
	gate(t, n.plane, testCluster, guestName(2), time.Minute)
	cards[0].send(2) // early, and at a closed gate
	await(t, "the frame at the gate", func() bool { return portOf(t, &n.planeNode, 2).Waiting == 1 })

	n.client.Close()
	await(t, "the frame", func() bool { return len(other.got()) == 1 })
	n.connect()
	if portOf(t, &n.planeNode, 2).Gated || !portOf(t, &n.planeNode, 3).Gated {
		t.Error("want the gate of guest 2 open and that of guest 3, which was never released, closed")
	}
	if err := n.plane.SendMarkers(t.Context(), testCluster, 2); err == nil {
		t.Error("the dead agent's cut is still open")
	}
	must(t, n.plane.BeginCut(testCluster, 3, []string{"n1"}, time.Minute))
}

// TestProcess_IsReplacedWhenItDies kills the process under traffic. No frame may come twice, and
// calls must fail with ErrClosed until there is a new process.
func TestProcess_IsReplacedWhenItDies(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	cards := cluster(t, &n1.planeNode, &n2.planeNode)
	stop := traffic(t, cards[0], cards[1])
	for range 5 {
		before := len(cards[1].got())
		await(t, "traffic", func() bool { return len(cards[1].got()) > before+200 })
		old, lost := n2.client.Incarnation(), n2.client.Lost()
		must(t, syscall.Kill(n2.client.PID(), syscall.SIGKILL))
		select {
		case <-lost:
		case <-time.After(testBudget):
			t.Fatal("the client did not report that the process has died")
		}
		mustBe(t, n2.plane.ContinueCluster(testCluster, 1, 1), fabric.ErrClosed)
		must(t, n2.client.Connect(t.Context()))
		if now := n2.client.Incarnation(); now == old {
			t.Errorf("the new process has the incarnation %s of the old one", now)
		}
		must(t, n2.plane.ContinueCluster(testCluster, 1, 1))
		must(t, n2.plane.SetPeers(testCluster, peersOf([]*planeNode{&n1.planeNode, &n2.planeNode})))
		must(t, cards[1].join(&n2.planeNode, false))
	}
	before := len(cards[1].got())
	await(t, "traffic", func() bool { return len(cards[1].got()) > before+200 })
	stop()
	missing := checkOnce(t, cards[1])
	t.Logf("%d of %d frames lost by 5 deaths of the process", missing, cards[0].sent)
}

// TestProcess_SurvivesTheSignalsOfAnAgent sends the signals that a terminal or a service manager
// sends to the agent's process group.
func TestProcess_SurvivesTheSignalsOfAnAgent(t *testing.T) {
	n := newProcessNode(t, "n1")
	pid := n.client.PID()
	if sid, err := unix.Getsid(pid); err != nil || sid != pid {
		t.Errorf("process %d is in session %d (%v), want a session of its own", pid, sid, err)
	}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE} {
		must(t, syscall.Kill(pid, sig))
	}
	n.restart()
	if now := n.client.PID(); now != pid {
		t.Errorf("process %d answers after the signals, want process %d", now, pid)
	}
}

// TestProcess_OneAgentAtATime checks that calls of an agent fail after another one has taken over,
// as when an agent hangs, is replaced and then resumes.
func TestProcess_OneAgentAtATime(t *testing.T) {
	n := newProcessNode(t, "n1")
	cluster(t, &n.planeNode)
	old := n.client
	gate(t, old, testCluster, guestName(1), time.Minute)
	n.connect()
	<-old.Lost()
	mustBe(t, old.Ungate(testCluster, guestName(1)), fabric.ErrClosed)
	mustBe(t, old.RemoveCluster(testCluster), fabric.ErrClosed)
	if portOf(t, &n.planeNode, 1).Gated {
		t.Error("the gate that the old agent had closed is still closed")
	}
}

// TestServer_EndsAllSessionsButOne has two agents begin a session at the same moment. One of them must
// notice that the other has taken over.
func TestServer_EndsAllSessionsButOne(t *testing.T) {
	var server *Server
	socket, _ := served(t, func(s *Server) { s.needlessFor, server = time.Hour, s })
	settings := settingsOf(t)
	first, err := begin(t.Context(), socket, settings)
	must(t, err)
	defer first.drop()
	server.mu.Lock()
	f := server.fabric
	server.mu.Unlock()
	for i := range 20_000 { // so that the end of a session takes long enough for another hello
		must(t, f.CreateCluster(strconv.Itoa(i), 1))
	}
	for range 20 {
		lost := make(chan struct{}, 2)
		var agents [2]*clientSession
		var both sync.WaitGroup
		for i := range agents {
			both.Go(func() {
				a, err := begin(t.Context(), socket, settings)
				if err != nil { // the other agent took over before the reply was sent
					lost <- struct{}{}
					return
				}
				agents[i] = a
				go func() { <-a.lost; lost <- struct{}{} }()
			})
		}
		both.Wait()
		select {
		case <-lost:
		case <-time.After(testBudget):
			t.Fatal("both agents still have a session")
		}
		for _, a := range agents {
			if a != nil {
				defer a.drop()
			}
		}
	}
}

func TestProcess_IsReplacedForOtherSettings(t *testing.T) {
	n := newProcessNode(t, "n1")
	cluster(t, &n.planeNode)
	old := n.client.PID()
	n.cfg.Settings.LogLevel, n.cfg.Settings.FrameBytes = "warn", 64<<20
	n.restart()
	if n.client.PID() != old {
		t.Fatal("the process was replaced for another log level and memory limit")
	}
	n.cfg.Settings.Listen = machinetest.Address(t)
	n.restart()
	if n.client.PID() == old {
		t.Fatal("the process was not replaced for another listen address")
	}
	if clusters, err := n.plane.Clusters(); err != nil || len(clusters) != 0 {
		t.Errorf("the new process has clusters %v (%v), want none", clusters, err)
	}
	if err := syscall.Kill(old, 0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("signal to the old process %d: %v, want %v", old, err, syscall.ESRCH)
	}
}

// TestProcess_SaysWhyItCannotStart checks that the reason reaches the agent.
func TestProcess_SaysWhyItCannotStart(t *testing.T) {
	n := newProcessNode(t, "n1")
	bad := n.cfg
	bad.Dir = t.TempDir()
	bad.Settings.Listen = "203.0.113.1:7" // no interface has this address: RFC 5737
	err := NewClient(bad).Connect(t.Context())
	if !errors.Is(err, unix.EADDRNOTAVAIL) && (err == nil || !contains(err, "203.0.113.1:7")) {
		t.Errorf("error %v does not name the address", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testBudget)
	defer cancel()
	must(t, endProcess(ctx, filepath.Join(bad.Dir, socketName)))
	bad.Command = []string{"/bin/false"}
	if err := NewClient(bad).Connect(t.Context()); err == nil {
		t.Error("connecting to a command that ends at once succeeded")
	}
}

// served runs a server in the test's own process.
func served(t *testing.T, change func(*Server)) (socket string, ended <-chan error) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "s")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	must(t, err)
	l.SetUnlinkOnClose(false)
	s, err := NewServer(l, hclog.NewNullLogger())
	must(t, err)
	s.lookEvery, s.needed = 5*time.Millisecond, time.Now().Add(testBudget) // the first agent may be late
	change(s)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		done <- s.Serve(ctx)
	}()
	t.Cleanup(func() { cancel(); <-gone })
	return socket, done
}

func settingsOf(t *testing.T) Settings {
	return Settings{Node: "n1", Listen: machinetest.Address(t), Plaintext: true, LogLevel: "error"}
}

// TestServer_EndsWhenNobodyNeedsIt checks that the server runs as long as a guest does and then
// ends.
func TestServer_EndsWhenNobodyNeedsIt(t *testing.T) {
	socket, ended := served(t, func(s *Server) { s.needlessFor = 20 * time.Millisecond })
	settings := settingsOf(t)
	a, err := begin(t.Context(), socket, settings)
	must(t, err)
	c := &Client{cfg: Config{Logger: hclog.NewNullLogger()}, present: a}
	must(t, c.ContinueCluster(testCluster, 1, 1))
	guest := exec.Command("sleep", "1000")
	must(t, guest.Start())
	must(t, c.Belongs(testCluster, guestName(1), Process{PID: guest.Process.Pid}))
	c.Close()
	looks := time.After(200 * time.Millisecond) // many times longer than the server runs without the guest
	select {
	case err := <-ended:
		t.Fatalf("the server ended (%v) while a guest was running", err)
	case <-looks:
	}
	must(t, guest.Process.Kill())
	_ = guest.Wait() // says that it was killed
	select {
	case err := <-ended:
		must(t, err)
	case <-time.After(testBudget):
		t.Fatal("the server did not end without agent and guest")
	}
}

// TestServer_TrimsOutputWithoutAnAgent checks that the output of a guest occupies bounded disk
// space while no agent runs.
func TestServer_TrimsOutputWithoutAnAgent(t *testing.T) {
	socket, _ := served(t, func(s *Server) { s.needlessFor = time.Hour })
	a, err := begin(t.Context(), socket, settingsOf(t))
	must(t, err)
	c := &Client{cfg: Config{Logger: hclog.NewNullLogger()}, present: a}
	must(t, c.ContinueCluster(testCluster, 1, 1))
	const limit = 256 << 10
	console := filepath.Join(t.TempDir(), "console")
	must(t, c.Belongs(testCluster, guestName(1), Process{PID: os.Getpid(), Output: []string{"", console}, OutputBytes: limit}))
	c.Close()
	must(t, os.WriteFile(console, bytes.Repeat([]byte("line\n"), limit), 0o600))
	await(t, "the console to be trimmed", func() bool {
		var st unix.Stat_t
		must(t, unix.Stat(console, &st))
		return st.Blocks*512 <= limit && st.Size == 5*limit // the size stays, so that offsets stay valid
	})
}

func TestServer_GuardsAConsoleWithoutAnAgent(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "small")
	mounttest.Mount(t, "tmpfs", dir, "size=4k")
	socket, _ := served(t, func(s *Server) { s.needlessFor = time.Hour })
	a, err := begin(t.Context(), socket, settingsOf(t))
	must(t, err)
	c := &Client{cfg: Config{Logger: hclog.NewNullLogger()}, present: a}
	must(t, c.ContinueCluster(testCluster, 1, 1))
	guest := Process{PID: os.Getpid(), Output: []string{dir + "/console"}, OutputBytes: 1 << 20}
	must(t, c.Belongs(testCluster, guestName(1), guest))
	c.Close()
	console, err := os.Create(guest.Output[0])
	must(t, err)
	defer console.Close()
	await(t, "the console to be marked", func() bool {
		incomplete, err := consolelog.Incomplete(console)
		must(t, err)
		return incomplete
	})
}

// TestServer_EndsWithItsAgentWithoutClusters checks that the server does not wait for another agent
// if it has no cluster.
func TestServer_EndsWithItsAgentWithoutClusters(t *testing.T) {
	socket, ended := served(t, func(s *Server) { s.needlessFor = time.Hour })
	a, err := begin(t.Context(), socket, settingsOf(t))
	must(t, err)
	a.drop()
	select {
	case err := <-ended:
		must(t, err)
	case <-time.After(testBudget):
		t.Fatal("the server did not end")
	}
}

// A server with a fabric but no session would take itself for needless. Here it always waits to look.
func TestServer_DoesNotEndInTheHelloOfItsFirstAgent(t *testing.T) {
	for range 100 {
		var server *Server
		socket, ended := served(t, func(s *Server) { s.needlessFor, server = time.Hour, s })
		var greeted, needless atomic.Bool
		var looking sync.WaitGroup
		for range 4 {
			looking.Go(func() {
				for !greeted.Load() {
					needless.CompareAndSwap(false, server.needless() != "")
				}
			})
		}
		a, err := begin(t.Context(), socket, settingsOf(t))
		greeted.Store(true)
		looking.Wait()
		if err != nil || needless.Load() {
			t.Fatalf("hello: %v; the server has taken itself for needless: %t", err, needless.Load())
		}
		a.drop()
		must(t, <-ended)
	}
}

// TestServer_EndsWithAnAgentThatDiedInItsHello checks that the server ends the session of an agent
// that could not read the reply to its hello.
func TestServer_EndsWithAnAgentThatDiedInItsHello(t *testing.T) {
	socket, ended := served(t, func(s *Server) { s.needlessFor = time.Hour })
	u, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket, Net: "unix"})
	must(t, err)
	defer u.Close()
	must(t, u.CloseRead())
	must(t, newConn(u).write(request{Op: opHello, Version: protocolVersion, Settings: settingsOf(t)}, nil))
	select {
	case err := <-ended:
		must(t, err)
	case <-time.After(testBudget):
		t.Fatal("the server did not end")
	}
}

// TestServer_EndsWithoutItsSocket removes the socket, without which no agent can find the server.
func TestServer_EndsWithoutItsSocket(t *testing.T) {
	socket, ended := served(t, func(s *Server) { s.needlessFor = time.Hour })
	must(t, os.Remove(socket))
	select {
	case err := <-ended:
		must(t, err)
	case <-time.After(testBudget):
		t.Fatal("the server did not end")
	}
}

func TestServer_RefusesInvalidRequests(t *testing.T) {
	socket, _ := served(t, func(s *Server) { s.needlessFor = time.Hour })
	settings := settingsOf(t)
	a, err := begin(t.Context(), socket, settings)
	must(t, err)
	defer a.drop()
	dial := func() *conn {
		t.Helper()
		u, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket, Net: "unix"})
		must(t, err)
		must(t, u.SetDeadline(time.Now().Add(testBudget)))
		return newConn(u)
	}
	for what, first := range map[string]request{
		"another version": {Op: opHello, Version: protocolVersion + 1},
		"no hello":        {Op: opRemove, Cluster: "c"},
		"another session": {Op: opHello, Version: protocolVersion, Session: "none"},
	} {
		c := dial()
		answer, _, err := exchange(t.Context(), c, first, nil)
		if err != nil || answer.Error == nil {
			t.Errorf("%s: reply %+v (%v), want one with an error", what, answer, err)
		}
		c.close()
	}
	// An invalid message ends its connection, but not the server.
	huge := binary.LittleEndian.AppendUint32(nil, maxJSON+1)
	for what, b := range map[string][]byte{"a huge message": append(huge, 0, 0, 0, 0), "no JSON": {1, 0, 0, 0, 0, 0, 0, 0, '?'}} {
		c := dial()
		_, err := c.unix.Write(b)
		must(t, err)
		if _, err := c.read(&reply{}); err == nil {
			t.Errorf("%s got a reply, want the connection to end", what)
		}
		c.close()
	}
	c := &Client{cfg: Config{Logger: hclog.NewNullLogger()}, present: a}
	if _, _, err := c.call(t.Context(), request{Op: "nonsense"}, nil); !errors.Is(err, fabric.ErrMalformed) {
		t.Errorf("an unknown request: %v, want %v", err, fabric.ErrMalformed)
	}
	// The reply quotes the operation, which makes it longer than the request.
	for what, long := range map[string]op{"request": op(strings.Repeat("x", maxJSON)), "reply": op(strings.Repeat("\"", maxJSON/3))} {
		if _, _, err := c.call(t.Context(), request{Op: long}, nil); !errors.Is(err, errTooLarge) || errors.Is(err, fabric.ErrClosed) {
			t.Errorf("a %s that is too large: %.200v, want only %v", what, err, errTooLarge)
		}
	}
	// Requests with the wrong number of descriptors.
	null, err := os.Open(os.DevNull)
	must(t, err)
	defer null.Close()
	if _, _, err := c.call(t.Context(), request{Op: opJoin, Cluster: "c"}, nil, null); !errors.Is(err, fabric.ErrMalformed) {
		t.Errorf("join with one descriptor: %v, want %v", err, fabric.ErrMalformed)
	}
	if _, _, err := c.call(t.Context(), request{Op: opClusters}, nil, null); err != nil {
		t.Errorf("request with a needless descriptor: %v, want success", err)
	}
	if clusters, err := c.Clusters(); err != nil || len(clusters) != 0 {
		t.Errorf("clusters %v (%v) after the invalid requests, want none", clusters, err)
	}
}
