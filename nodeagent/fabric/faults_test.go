package fabric_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/protocol/outside"
)

// newFaultRig makes two nodes with two guests each. The nodes know each other's cards, so they flood no frame.
func newFaultRig(t *testing.T, change func(*fabric.Config)) *rig {
	t.Helper()
	w := newRig(t, 2, 2, 0, change)
	w.bind()
	return w
}

// beginFault begins a rule on all nodes. It outlasts the test unless it has a time.
func (w *rig) beginFault(rule impair.Rule) {
	w.t.Helper()
	rule.ID, rule.For = cmp.Or(rule.ID, "f"), cmp.Or(rule.For, time.Hour)
	for _, g := range w.guests() {
		rule.Cards = append(rule.Cards, impair.Card{Guest: fmt.Sprintf("g%d", g.id), Network: "net", MAC: frame.MAC(g.mac)})
	}
	for _, n := range w.nodes {
		must(w.t, n.fabric.BeginFault(clusterName, 1, rule, false))
	}
}

// readFault returns the sum of a rule's status on all nodes.
func (w *rig) readFault(end bool) (sum impair.Status) {
	w.t.Helper()
	for _, n := range w.nodes {
		s, err := n.fabric.ReadFault(clusterName, "f", end)
		must(w.t, err)
		sum = impair.Status{Active: sum.Active || s.Active, Hits: sum.Hits + s.Hits, Overflow: sum.Overflow + s.Overflow}
	}
	return sum
}

func (w *rig) awaitHits(hits uint64) {
	w.t.Helper()
	awaitTrue(w.t, fmt.Sprintf("%d hits", hits), func() bool { return w.readFault(false).Hits == hits })
}

func (w *rig) awaitNoFrames() {
	w.t.Helper()
	for _, n := range w.nodes {
		awaitTrue(w.t, "all memory is released", func() bool { return n.fabric.Used() == 0 })
	}
}

// sendToEach has each guest send count frames to each other guest.
func (w *rig) sendToEach(count int, pause time.Duration) {
	for range count {
		for _, from := range w.guests() {
			for _, to := range w.guests() {
				if from != to {
					from.send(to.id, 100)
				}
			}
		}
		jitter(pause + 1)
	}
}

// TestFault_CutsStayExact takes cuts while guests send through a fault. No cut may wait for the fault or end it.
func TestFault_CutsStayExact(t *testing.T) {
	// Each of these takes the fault's own effect out of the frames that a link has in a checkpoint.
	same := func(got, _ []stamp) []stamp { return got }
	sorted := func(got, _ []stamp) []stamp {
		return slices.SortedFunc(slices.Values(got), func(a, b stamp) int { return cmp.Compare(a.seq, b.seq) })
	}
	once := func(got, _ []stamp) []stamp { return slices.Compact(got) }
	const skip, count = 5, 30
	refilled := func(got, due []stamp) []stamp { // a frame that is dropped after its receiver's point is recorded, too
		hit := due[skip:min(len(due), skip+count)]
		return sorted(append(slices.DeleteFunc(got, func(s stamp) bool { return slices.Contains(hit, s) }), hit...), nil)
	}
	for name, test := range map[string]struct {
		rules []impair.Rule
		undo  func(got, due []stamp) []stamp
	}{
		"hold":      {[]impair.Rule{{Action: impair.Hold}}, same},
		"delay":     {[]impair.Rule{{Action: impair.Delay, Delay: time.Millisecond, Jitter: 4 * time.Millisecond}}, same},
		"bandwidth": {[]impair.Rule{{Action: impair.Throttle, BytesPerSecond: 50_000}}, same},
		"reorder":   {[]impair.Rule{{Action: impair.Reorder, Delay: time.Hour}}, sorted},
		"duplicate": {[]impair.Rule{{Action: impair.Duplicate}}, once},
		"drop":      {[]impair.Rule{{Action: impair.Drop, Skip: skip, Count: count}}, refilled},
		"delay and hold": {[]impair.Rule{
			{Action: impair.Delay, Delay: 2 * time.Millisecond}, {ID: "second", Action: impair.Hold, From: []string{"g1"}},
		}, same},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFaultRig(t, nil)
			for _, rule := range test.rules {
				w.beginFault(rule)
			}
			w.sendToEach(2*skip+1, 0)
			for epoch := uint64(2); epoch < 8; epoch++ {
				var senders sync.WaitGroup
				senders.Go(func() { w.sendToEach(12, 500*time.Microsecond) })
				records, err := w.cut(epoch, epoch%3 != 0, -1)
				senders.Wait()
				must(t, err)
				for link, due := range dueByPair(points(records)) {
					r := records[link.dst]
					got := bySource(slices.Concat(r.received, r.channelFor(t, link.dst)))[link.src]
					compareFrames(t, fmt.Sprintf("cut %d, link %v", epoch, link), test.undo(got, due), due)
				}
			}
			if s := w.readFault(false); !s.Active || s.Hits == 0 || s.Overflow != 0 {
				t.Errorf("%+v, want a fault that is still active, and has hit", s)
			}
			w.checkNoPurge()
		})
	}
}

func TestFault_HeldFramesAreReleasedAndRestarted(t *testing.T) {
	w := newFaultRig(t, nil)
	w.beginFault(impair.Rule{Action: impair.Hold})
	w.sendToEach(10, 0)
	records, err := w.cut(2, true, -1)
	must(t, err)
	if recorded := checkCut(t, 2, records); recorded != 120 {
		t.Errorf("%d frames were recorded, want all 120", recorded)
	}
	for _, p := range w.nodes[0].ports {
		if s := p.Stats(); s.Waiting != 30 || s.Sent != 0 {
			t.Errorf("after the cut: %+v, want 30 frames that still wait", s)
		}
	}
	w.readFault(true)
	w.sendToEach(1, 0)
	w.awaitAll()
	w.awaitNoFrames()

	again := newRigFrom(t, records)
	for _, n := range again.nodes {
		for i, g := range n.guests {
			must(t, n.ports[i].Inject(records[g.id].channel))
		}
	}
	again.release()
	again.awaitAll()
}

// A frame that was sent after its sender's point must wait for its receiver's, even if a fault lets it go.
func TestFault_ReleasesNoFrameEarly(t *testing.T) {
	w := newRigInCut(t)
	from, to := w.nodes[0], w.nodes[1]
	w.beginFault(impair.Rule{Action: impair.Hold, To: []string{"g2"}, OneWay: true})
	from.guests[0].send(2, 60)
	from.cutGuest(t, 2)
	from.guests[0].send(2, 60)
	w.awaitHits(2)
	w.readFault(true)
	to.guests[0].await("the older frame", func(r []stamp) bool { return len(r) > 0 })
	if s := to.ports[0].Stats(); s.Early != 1 {
		t.Errorf("%+v, want an early frame", s)
	}
	to.cutGuest(t, 2) // fails if the guest has got the newer frame
	w.awaitAll()
}

func TestFault_PartitionSparesOthers(t *testing.T) {
	w := newFaultRig(t, nil)
	o, g := w.nodes[0].outside(outsiderID, outside.Allow), w.guests()
	w.beginFault(impair.Rule{Action: impair.Drop, From: []string{"g1", "g3"}})
	w.sendToEach(1, 0)
	g[0].send(everybody, 60)
	w.awaitHits(10 + 3)
	for _, cutOff := range []*guest{g[0], g[2]} {
		o.send(cutOff.id)
		cutOff.send(outsiderID, 60)
	}
	awaitTrue(t, "frames outside", func() bool { return len(outbound(o.saw(), outsiderID)) == 3 })
	for i, from := range []int{outsiderID, 4, outsiderID, 2} {
		g[i].await("a frame", func(r []stamp) bool { return len(r) > 0 })
		if got := g[i].now().received; len(got) != 1 || got[0].src != from {
			t.Errorf("guest %d has received %v, want one frame from %d", g[i].id, got, from)
		}
	}
	if d := w.nodes[0].ports[0].Stats().Dropped; d.ByReason()["fault"] < 3 || d.Total() != d.Fault {
		t.Errorf("dropped: %+v, want the frames from the other guests", d)
	}
}

func TestFault_KnowsALocalSenderByItsCard(t *testing.T) {
	w := newFaultRig(t, nil)
	w.beginFault(impair.Rule{Action: impair.Drop, Links: []impair.Link{{From: "g1", To: "g2"}}})
	w.guests()[0].claim(77, 2, 1)
	w.awaitHits(1)
}

func TestFault_EndsByItself(t *testing.T) {
	w := newFaultRig(t, nil)
	w.beginFault(impair.Rule{Action: impair.Hold, For: 200 * time.Millisecond})
	w.sendToEach(5, 0)
	w.awaitAll()
	awaitTrue(t, "the end of the fault", func() bool { return !w.readFault(false).Active })
	w.awaitNoFrames()
}

// A hold that has no memory left drops frames. It holds up neither their sender nor a cut.
func TestFault_OverflowBlocksNothing(t *testing.T) {
	const frames = 1000
	w := newFaultRig(t, func(cfg *fabric.Config) { cfg.TotalBytes, cfg.QueueBytes = 400_000, 8192 })
	g := w.guests()
	w.beginFault(impair.Rule{Action: impair.Hold, Links: []impair.Link{{From: "g1", To: "g3"}}})
	for range frames {
		g[0].send(3, 1000-64)
	}
	g[0].send(4, 60)
	g[1].send(3, 60)
	for _, to := range g[2:] {
		to.await("the frame of another link", func(r []stamp) bool { return len(r) == 1 })
	}
	records, err := w.cut(2, true, -1)
	must(t, err)
	s, dropped := w.readFault(true), w.nodes[1].ports[0].Stats().Dropped.ByReason()["fault-overflow"]
	if s.Hits != frames || s.Overflow != frames-100 || dropped != s.Overflow || len(records[3].channel) != 100 {
		t.Errorf("%+v, %d dropped, %d recorded; want 100 frames kept", s, dropped, len(records[3].channel))
	}
}

func TestFault_EndsWithItsIncarnation(t *testing.T) {
	w := newRig(t, 1, 2, 0, nil)
	n := w.nodes[0]
	w.beginFault(impair.Rule{Action: impair.Hold})
	w.sendToEach(3, 0)
	w.awaitHits(6)
	must(t, n.fabric.RemoveCluster(clusterName))
	w.awaitNoFrames()
	n.guests, n.ports = nil, nil
	n.create(5, nil)
	n.attach(1, 0, false)
	n.attach(2, 0, false)
	late := impair.Rule{ID: "f", Action: impair.Drop, For: time.Hour}
	if err := n.fabric.BeginFault(clusterName, 1, late, false); !errors.Is(err, fabric.ErrStale) {
		t.Errorf("a fault of the old incarnation: %v, want %v", err, fabric.ErrStale)
	}
	must(t, n.fabric.BeginFault(clusterName, 5, late, true))
	if s, err := n.fabric.ReadFault(clusterName, "f", false); s != nil || err != nil {
		t.Errorf("the new incarnation has the fault %+v (%v)", s, err)
	}
	w.sendToEach(3, 0)
	w.awaitAll()
}

func TestFault_KnowsASenderByItsCard(t *testing.T) {
	w := newFaultRig(t, nil)
	all := w.guests()
	sender, spared := all[0], all[1]
	w.beginFault(impair.Rule{Action: impair.Drop, From: []string{fmt.Sprint("g", sender.id)}, OneWay: true})
	const stranger = 77
	for i, to := range all[1:] { // on the sender's node, and on the other
		sender.claim(stranger, to.id, 1)
		sender.claim(spared.id, to.id, 1)
		w.awaitHits(2 * uint64(i+1))
	}
	spared.claim(sender.id, all[3].id, 1)
	all[3].await("a frame that only claims to be the sender's", func(got []stamp) bool { return len(got) == 1 })
}

func TestFault_CushionLetsNoSenderWait(t *testing.T) {
	const size, queue = 32 << 10, 256 << 10
	for _, victim := range []int{1, 2} { // on the sender's node, and on the other
		w := newFaultRig(t, func(c *fabric.Config) { c.QueueBytes, c.StallTime = queue, time.Hour })
		sender, slow, bystander := w.guests()[0], w.guests()[victim], w.guests()[3]
		slow.setDeaf(true)
		w.beginFault(impair.Rule{Action: impair.Hold, From: []string{"nobody"}, Cushion: fmt.Sprint("g", slow.id)})
		const frames = 2 * impair.MaxWaiting / size
		var sending sync.WaitGroup
		sending.Go(func() {
			for range frames {
				sender.send(slow.id, size)
			}
			sender.send(bystander.id, 100)
		})
		t.Cleanup(func() { sender.kill(); sending.Wait() })
		bystander.await("the frame behind those for the slow guest", func(got []stamp) bool { return len(got) == 1 })
		dropped := int(w.readFault(true).Overflow)
		if slow.setDeaf(false); dropped == 0 || dropped > frames/2+1 {
			t.Errorf("%d of %d frames were dropped, want about half", dropped, frames)
		}
		slow.await("all other frames", func(got []stamp) bool { return len(got) == frames-dropped })
	}
}
