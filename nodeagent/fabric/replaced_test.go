package fabric_test

import (
	"fmt"
	"os"
	"testing"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/port"
	"fermata/protocol/outside"
	"fermata/vmm/descriptor"
)

// copyOf returns a second descriptor of f, like the one that QEMU holds.
func copyOf(t testing.TB, f *os.File) *os.File {
	t.Helper()
	again, err := descriptor.CopyFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return again
}

// survivor is a guest whose socket outlives the fabric of its node.
type survivor struct {
	*guest
	card              fabric.PortConfig
	fabricEnd, guest2 *os.File
}

func newSurvivor(t testing.TB, id int) *survivor {
	t.Helper()
	fabricEnd, guestEnd, err := port.NewPair()
	if err != nil {
		t.Fatal(err)
	}
	s := &survivor{fabricEnd: fabricEnd, guest2: guestEnd, guest: newGuest(t, id, guestEnd, 0)}
	t.Cleanup(func() { fabricEnd.Close(); guestEnd.Close() })
	s.card = fabric.PortConfig{Cluster: clusterName, Network: "net", Guest: fmt.Sprintf("g%d", id), NIC: "nic0", MAC: guestMAC(id)}
	return s
}

// join attaches the guest to a fabric, which gets copies of its socket's descriptors.
func (s *survivor) join(t testing.TB, n *node, gated bool) *fabric.Port {
	t.Helper()
	card := s.card
	card.Gated, card.FabricEnd, card.GuestEnd = gated, copyOf(t, s.fabricEnd), copyOf(t, s.guest2)
	p, err := n.fabric.Attach(card)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// succeed ends the fabric of a node and starts another in its place, with the cluster in the epoch
// that it has reached, but without peers.
func (n *node) succeed(t testing.TB, epoch uint64) *node {
	t.Helper()
	n.stop()
	next := newNode(t, n.name, func(c *fabric.Config) { c.Incarnation = "n-next-" + n.addr })
	if err := next.fabric.ContinueCluster(clusterName, 1, epoch); err != nil {
		t.Fatal(err)
	}
	return next
}

// replace is succeed, with peers. It updates the node's address among them.
func (n *node) replace(t testing.TB, epoch uint64, peers []fabric.Peer) *node {
	t.Helper()
	next := n.succeed(t, epoch)
	next.meet(t, peers)
	return next
}

func (n *node) meet(t testing.TB, peers []fabric.Peer) {
	t.Helper()
	for i := range peers {
		if peers[i].Node == n.name {
			peers[i].Address = n.addr
		}
	}
	if err := n.fabric.SetPeers(clusterName, peers); err != nil {
		t.Fatal(err)
	}
}

// TestReplaced_ReceiverTakesNoFrameTwice replaces the fabric of a receiver under traffic. No
// frame may arrive twice. Only frames that were on a link or in the receiver's queue may be
// lost.
func TestReplaced_ReceiverTakesNoFrameTwice(t *testing.T) {
	n1, n2 := newNode(t, "n1", nil), newNode(t, "n2", nil)
	peers := []fabric.Peer{{Node: "n1", Address: n1.addr}, {Node: "n2", Address: n2.addr}}
	n1.create(1, peers)
	n2.create(1, peers)
	g1, _ := n1.attach(1, 0, false)
	g2 := newSurvivor(t, 2)
	g2.join(t, n2, false)

	stop, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-stop:
				return
			default:
				g1.send(2, 100)
			}
		}
	}()
	const times = 10
	var doubtful uint64
	for range times {
		before := len(g2.now().received)
		g2.await("traffic", func(r []stamp) bool { return len(r) > before+500 })
		doubtful += doubtfulAt(t, n2)
		n2 = n2.replace(t, 1, peers)
		g2.join(t, n2, false)
		if err := n1.fabric.SetPeers(clusterName, peers); err != nil {
			t.Fatal(err)
		}
	}
	before := len(g2.now().received)
	g2.await("traffic after the last replacement", func(r []stamp) bool { return len(r) > before+500 })
	close(stop)
	<-ended
	last := uint64(len(g1.now().sent))
	g2.await("the last frame", func(r []stamp) bool { return r[len(r)-1].seq == last })

	doubtful += doubtfulAt(t, n2)

	var newest uint64
	missing := 0
	for _, s := range g2.now().received {
		if s.seq <= newest {
			t.Fatalf("frame %d came after frame %d: duplicated or reordered", s.seq, newest)
		}
		missing += int(s.seq - newest - 1)
		newest = s.seq
	}
	t.Logf("%d frames sent, %d lost by %d replacements, of which %d were on a link", last, missing, times, doubtful)
	// The others were in the queue of the NIC, or about to enter it.
	const cost = 100 + 64
	if limit := int(doubtful) + times*(fabric.DefaultQueueBytes/cost+1); missing > limit {
		t.Errorf("%d frames lost, want at most %d", missing, limit)
	}
}

// TestReplaced_KeptFramesArrive replaces the fabric of a node while nothing is in flight. Frames that
// its guest and others send meanwhile wait in the guest's socket and on the other nodes' links. None of
// them may be lost.
func TestReplaced_KeptFramesArrive(t *testing.T) {
	n1, n2 := newNode(t, "n1", nil), newNode(t, "n2", nil)
	peers := []fabric.Peer{{Node: "n1", Address: n1.addr}, {Node: "n2", Address: n2.addr}}
	n1.create(1, peers)
	n2.create(1, peers)
	g1, _ := n1.attach(1, 0, false)
	g2, g3 := newSurvivor(t, 2), newSurvivor(t, 3)
	awaitTrue(t, "the link to be up", func() bool { return clusterStats(t, n1).Links[0].Connected })
	n2.stop()
	awaitTrue(t, "the link to be down", func() bool { return !clusterStats(t, n1).Links[0].Connected })
	for range 100 {
		for _, g := range []*survivor{g2, g3} {
			g1.send(g.id, 100)
			g.send(g1.id, 100)
		}
	}
	next := n2.succeed(t, 1)
	for _, g := range []*survivor{g2, g3} {
		g.join(t, next, false)
		next.guests = append(next.guests, g.guest)
	}
	for _, p := range clusterStats(t, next).Ports {
		if p.Received > 0 {
			t.Errorf("%d frames of nic %s have left its socket before the peers were known", p.Received, p.PortKey)
		}
	}
	next.meet(t, peers)
	n1.meet(t, peers)
	w := &rig{t: t, nodes: []*node{n1, next}}
	w.awaitAll()
}

// TestReplaced_SenderFramesAreHeld replaces the fabric of a sender after a committed round.
// An uplink must hold the frames that its guest sends afterwards until the next checkpoint.
func TestReplaced_SenderFramesAreHeld(t *testing.T) {
	w := newRig(t, 2, 1, 0, nil)
	o := w.nodes[0].outside(outsiderID, outside.Hold)
	if _, err := w.cut(2, true, -1); err != nil {
		t.Fatal(err)
	}
	for _, n := range w.nodes {
		n.fabric.Durable(clusterName, 2)
	}
	w.nodes[1] = w.nodes[1].replace(t, 2, w.peers())
	if err := w.nodes[0].fabric.SetPeers(clusterName, w.peers()); err != nil {
		t.Fatal(err)
	}
	g, _ := w.nodes[1].attach(2, 0, false)
	for range 5 {
		g.send(outsiderID, 100)
	}
	awaitTrue(t, "the frames at the uplink", func() bool { return uplinkOf(t, w.nodes[0]).Waiting == 5 })
	if n := len(o.saw()); n != 0 {
		t.Fatalf("%d of 5 frames left the cluster before a checkpoint, want none", n)
	}
	if err := w.nodes[1].fabric.BeginCut(clusterName, 2, []string{"n1", "n2"}, testBudget); err == nil {
		t.Error("a cut that the guest may have passed was begun again")
	}
	if _, err := w.cut(3, true, -1); err != nil {
		t.Fatal(err)
	}
	for _, n := range w.nodes {
		n.fabric.Durable(clusterName, 3)
	}
	awaitTrue(t, "the frames outside", func() bool { return len(o.saw()) == 5 })
}

func doubtfulAt(t *testing.T, n *node) uint64 {
	t.Helper()
	s, err := n.fabric.ClusterStats(clusterName)
	if err != nil {
		t.Fatal(err)
	}
	return s.Doubtful
}

func uplinkOf(t *testing.T, n *node) fabric.UplinkStats {
	t.Helper()
	s, err := n.fabric.ClusterStats(clusterName)
	if err != nil {
		t.Fatal(err)
	}
	return s.Uplinks[0]
}
