package dataplane

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric"
	"fermata/protocol/outside"
)

// otherBuild returns the command of a copy of the test binary.
func otherBuild(t *testing.T) []string {
	t.Helper()
	binary, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	path := filepath.Join(t.TempDir(), "other")
	must(t, os.WriteFile(path, binary, 0o700))
	return []string{path, "data-plane"}
}

// runs reports whether the node's data plane runs the binary of a command.
func (n *processNode) runs(command []string) bool {
	running, _ := os.Stat(fmt.Sprintf("/proc/%d/exe", readPID(filepath.Join(n.cfg.Dir, socketName))))
	want, err := os.Stat(command[0])
	must(n.t, err)
	return os.SameFile(running, want)
}

// upgrade starts an agent of another build, to which the data plane must hand over.
func (n *processNode) upgrade(command []string) {
	n.t.Helper()
	before := n.client.Incarnation()
	n.cfg.Command = command
	n.restart()
	if now := n.client.Incarnation(); now != before || !n.runs(command) || n.client.RunsOtherBuild() {
		n.t.Fatalf("incarnation %s, new binary: %t; want incarnation %s in the new binary", now, n.runs(command), before)
	}
}

// askForHandover acts as an agent that dies when it has the reply.
func (n *processNode) askForHandover(version int, settings Settings, command []string) *wireError {
	n.t.Helper()
	u, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(n.cfg.Dir, socketName), Net: "unix"})
	must(n.t, err)
	defer u.Close()
	answer, _, err := exchange(n.t.Context(), newConn(u), request{Op: opHandOver, Version: version, Settings: settings, Command: command}, nil)
	must(n.t, err)
	return answer.Error
}

func (n *processNode) stats() fabric.ClusterStats {
	n.t.Helper()
	s, err := n.plane.ClusterStats(testCluster)
	must(n.t, err)
	return s
}

func (n *processNode) descriptors() int {
	n.t.Helper()
	all, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.client.PID()))
	must(n.t, err)
	return len(all)
}

func awaitTraffic(t *testing.T, to *card) {
	t.Helper()
	before := len(to.got())
	await(t, "traffic", func() bool { return len(to.got()) > before+200 })
}

func checkAll(t *testing.T, cards ...*card) {
	t.Helper()
	for _, c := range cards {
		if missing := checkOnce(t, c); missing != 0 {
			t.Errorf("guest %d misses %d frames, want none", c.id, missing)
		}
	}
}

// TestHandover_LosesNoFrame upgrades two nodes four times each, while guests send as fast as they can
// within one node and over both links.
func TestHandover_LosesNoFrame(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	builds := [][]string{otherBuild(t), n1.cfg.Command}
	cards := append(cluster(t, &n1.planeNode, &n2.planeNode), newCard(t, 3, false))
	must(t, cards[2].join(&n1.planeNode, false))
	peers := peersOf([]*planeNode{&n1.planeNode, &n2.planeNode})
	peers[0].Cards = []fabric.Card{{Network: "net", MAC: mac(1)}, {Network: "net", MAC: mac(3)}}
	peers[1].Cards = []fabric.Card{{Network: "net", MAC: mac(2)}}
	must(t, n1.plane.SetPeers(testCluster, peers))
	must(t, n2.plane.SetPeers(testCluster, peers))
	stops := []func(){traffic(t, cards[0], cards[1]), traffic(t, cards[1], cards[2]), traffic(t, cards[2], cards[0])}
	for i := range 4 {
		for _, n := range []*processNode{n1, n2} {
			for _, c := range cards {
				awaitTraffic(t, c)
			}
			n.upgrade(builds[i%2])
		}
	}
	for _, stop := range stops {
		stop()
	}
	checkAll(t, cards...)
}

// TestHandover_KeepsFramesThatWait upgrades a node with injected frames behind a gate, with held frames
// of two colours, and with a cut that only one guest has passed.
func TestHandover_KeepsFramesThatWait(t *testing.T) {
	n := newProcessNode(t, "n1")
	guest, restored := cluster(t, &n.planeNode)[0], newCard(t, 2, false)
	must(t, n.plane.Belongs(testCluster, guestName(1), Process{PID: os.Getpid()}))
	must(t, restored.join(&n.planeNode, true))
	must(t, n.plane.Inject(testCluster, nicOf(2), [][]byte{frameTo(9, 2, 1), frameTo(9, 2, 2)}))
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	must(t, err)
	bridge := os.NewFile(uintptr(fds[1]), "outside")
	defer bridge.Close()
	must(t, n.plane.AttachUplink(fabric.UplinkConfig{
		Cluster: testCluster, Network: "net", Outside: outside.Hold, Device: os.NewFile(uintptr(fds[0]), "uplink"),
	}))
	sendIn := func(number int) {
		_, err := bridge.Write(frameTo(99, 1, uint64(number)))
		must(t, err)
		await(t, "the frame from outside", func() bool { return len(guest.got()) == number })
	}
	sendOut := func() {
		guest.send(99)
		await(t, "the held frame", func() bool { return n.stats().Uplinks[0].Waiting == guest.sent })
	}
	sendIn(1) // the fabric learns the address, so the restored guest gets no frames for it
	sendOut()
	must(t, n.plane.BeginCut(testCluster, 2, []string{"n1"}, time.Minute))
	gate(t, n.plane, testCluster, guestName(1), time.Minute)
	must(t, n.plane.PassCut(t.Context(), testCluster, 2, guestName(1)))
	sendOut()
	want, descriptors := n.stats(), n.descriptors()
	want.Ports[0].Gated = false // the cut ends with its agent

	n.upgrade(otherBuild(t))
	if got := n.stats(); !reflect.DeepEqual(got, want) {
		t.Errorf("after the handover:\n%+v, want\n%+v", got, want)
	}
	await(t, "as many descriptors as before", func() bool { return n.descriptors() == descriptors })
	sendOut()
	sendIn(2)
	for _, step := range []struct{ durable, sent uint64 }{{2, 1}, {3, 3}} {
		n.plane.Durable(testCluster, step.durable)
		if sent := n.stats().Uplinks[0].Sent; sent != step.sent {
			t.Fatalf("%d frames have left when epoch %d is durable, want %d", sent, step.durable, step.sent)
		}
	}
	for i := range uint64(3) {
		got := make([]byte, 60)
		if _, err := bridge.Read(got); err != nil || !bytes.Equal(got, frameTo(1, 99, i+1)) {
			t.Errorf("frame %d outside: %x, %v", i+1, got, err)
		}
	}
	guest.send(2)
	must(t, n.plane.Ungate(testCluster, guestName(2)))
	await(t, "the injected frames", func() bool { return len(restored.got()) >= 3 })
	if got, want := restored.got(), []uint64{1, 2, 4}; !slices.Equal(got, want) {
		t.Errorf("the restored guest received %v, want %v", got, want)
	}
}

// TestHandover_WhileAGuestIsHeldUp upgrades a node whose guest first waits for the list of peers, and
// then for room on a link that is down. That link also holds a marker.
func TestHandover_WhileAGuestIsHeldUp(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	nodes := []*planeNode{&n1.planeNode, &n2.planeNode}
	cards := []*card{newCard(t, 1, false), newCard(t, 2, false)}
	for i, n := range nodes {
		must(t, n.plane.ContinueCluster(testCluster, 1, 1))
		must(t, cards[i].join(n, false))
	}
	cards[0].send(2)
	n1.upgrade(otherBuild(t))
	must(t, n1.plane.SetPeers(testCluster, peersOf(nodes)))
	must(t, n1.plane.BeginCut(testCluster, 2, namesOf(nodes), time.Minute))
	gate(t, n1.plane, testCluster, guestName(1), time.Minute)
	must(t, n1.plane.PassCut(t.Context(), testCluster, 2, guestName(1)))
	must(t, n1.plane.SendMarkers(t.Context(), testCluster, 2))
	n1.plane.EndCut(testCluster, 2)
	stop := traffic(t, cards[0], cards[1])
	await(t, "a full link", func() bool { return n1.stats().Links[0].WaitingBytes > fabric.DefaultLinkBytes-200 })
	n1.upgrade(n2.cfg.Command)
	must(t, n2.plane.SetPeers(testCluster, peersOf(nodes)))
	stop()
	checkAll(t, cards[1])
	must(t, n2.plane.BeginCut(testCluster, 2, namesOf(nodes), time.Minute))
	must(t, n2.plane.WaitMarkers(t.Context(), testCluster, 2))
}

func TestHandover_NeedsNoAgent(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	cards, other := cluster(t, &n1.planeNode, &n2.planeNode), otherBuild(t)
	must(t, n2.plane.Belongs(testCluster, guestName(2), Process{PID: os.Getpid()}))
	stop := traffic(t, cards[0], cards[1])
	awaitTraffic(t, cards[1])
	n2.client.Close()
	if err := n2.askForHandover(stateVersion, n2.cfg.Settings, other); err != nil {
		t.Error(err)
	}
	await(t, "the successor", func() bool { return n2.runs(other) })
	awaitTraffic(t, cards[1])
	stop()
	checkAll(t, cards[1])
}

// TestHandover_ContinuesWithoutASuccessor names a binary that does not exist, which the data plane
// refuses, and one that the kernel refuses when the fabric is already frozen.
func TestHandover_ContinuesWithoutASuccessor(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	cards, dir := cluster(t, &n1.planeNode, &n2.planeNode), t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "damaged"), []byte("no program"), 0o700))
	stop := traffic(t, cards[0], cards[1])
	for _, name := range []string{"missing", "damaged"} {
		for _, n := range []*processNode{n1, n2} {
			awaitTraffic(t, cards[1])
			n.cfg.Command = []string{filepath.Join(dir, name)}
			if n.restart(); name == "missing" && !n.client.RunsOtherBuild() {
				t.Error("the agent takes the data plane for its own build")
			}
		}
	}
	stop()
	checkAll(t, cards[1])
}

// TestHandover_ReplacesAFailedSuccessor checks that the agent gets a new data plane, and that no frame
// comes twice.
func TestHandover_ReplacesAFailedSuccessor(t *testing.T) {
	for name, failure := range map[string]string{
		"dies":                  "kill -KILL $$",
		"hangs":                 "kill -STOP $$",
		"cannot read its state": "echo damaged >/proc/self/fd/$" + stateEnv,
	} {
		t.Run(name, func(t *testing.T) {
			n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
			cards := cluster(t, &n1.planeNode, &n2.planeNode)
			stop := traffic(t, cards[0], cards[1])
			awaitTraffic(t, cards[1])
			old := n2.client.Incarnation()
			script := fmt.Sprintf(`[ -z "$%s" ] || %s; exec "$0" "$@"`, stateEnv, failure)
			n2.client.cfg.Command = append([]string{"/bin/sh", "-c", script}, n2.cfg.Command...)
			if name == "hangs" {
				n2.client.callBudget = 5 * time.Second // the replacement has to answer in this time, too
			}
			must(t, n2.client.Connect(t.Context()))
			if n2.client.Incarnation() == old {
				t.Error("the new process has the incarnation of the old one")
			}
			must(t, n2.plane.ContinueCluster(testCluster, 1, 1))
			must(t, cards[1].join(&n2.planeNode, false))
			must(t, n2.plane.SetPeers(testCluster, peersOf([]*planeNode{&n1.planeNode, &n2.planeNode})))
			awaitTraffic(t, cards[1])
			stop()
			checkOnce(t, cards[1])
		})
	}
}

func TestHandover_IsRefused(t *testing.T) {
	n := newProcessNode(t, "n1")
	other := []string{"/bin/false"}
	for what, refusal := range map[string]*wireError{
		"the same binary": n.askForHandover(stateVersion, n.cfg.Settings, n.cfg.Command),
		"no command":      n.askForHandover(stateVersion, n.cfg.Settings, nil),
		"another version": n.askForHandover(stateVersion+1, n.cfg.Settings, other),
		"other settings":  n.askForHandover(stateVersion, Settings{Node: "n2"}, other),
	} {
		if refusal == nil {
			t.Errorf("a handover with %s was accepted", what)
		}
	}
	must(t, n.plane.ContinueCluster(testCluster, 1, 1)) // the session continues
}
