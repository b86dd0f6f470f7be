package fabric_test

import (
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/protocol/outside"
)

// outsider is a station on the other side of an uplink, and also the device between them. It
// has the address of the guest with number id.
type outsider struct {
	t    testing.TB
	id   int
	in   chan []byte // frames to the guests
	gone chan struct{}
	once sync.Once

	mu   sync.Mutex
	seen []stamp // guarded by mu; frames that came out of the cluster
	sent []stamp // guarded by mu
}

// outside gives a node an uplink.
func (n *node) outside(id int, policy outside.Policy) *outsider {
	n.t.Helper()
	o := &outsider{t: n.t, id: id, in: make(chan []byte), gone: make(chan struct{})}
	err := n.fabric.AttachUplink(fabric.UplinkConfig{Cluster: clusterName, Network: "net", Outside: policy, Device: o})
	if err != nil {
		n.t.Fatal(err)
	}
	return o
}

// Read implements io.Reader as a TAP device does.
func (o *outsider) Read(b []byte) (int, error) {
	select {
	case f := <-o.in:
		return copy(b, f), nil
	case <-o.gone:
		return 0, io.EOF
	}
}

// Write implements io.Writer as a TAP device does.
func (o *outsider) Write(b []byte) (int, error) {
	s := stampOf(o.t, b)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seen = append(o.seen, s)
	return len(b), nil
}

// Close implements io.Closer.
func (o *outsider) Close() error {
	o.once.Do(func() { close(o.gone) })
	return nil
}

// send sends a frame to a guest.
func (o *outsider) send(dst int) {
	o.mu.Lock()
	s := stamp{src: o.id, dst: dst, seq: uint64(len(o.sent) + 1), size: 80}
	o.sent = append(o.sent, s)
	o.mu.Unlock()
	select {
	case o.in <- testFrame(s.src, s.dst, s.seq, s.size):
	case <-o.gone:
	}
}

func (o *outsider) saw() []stamp {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.seen)
}

func (o *outsider) sentTo(dst int) []stamp {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(o.sent), func(s stamp) bool { return s.dst != dst })
}

// outbound returns the frames that were sent to station id or to everybody. The uplink also
// gets flooded frames for guests whose address the switch does not know yet.
func outbound(sent []stamp, id int) []stamp {
	return slices.DeleteFunc(slices.Clone(sent), func(s stamp) bool { return s.dst != id && s.dst != everybody })
}

const outsiderID = 99

func TestUplink_CarriesBothWays(t *testing.T) {
	w := newRig(t, 2, 2, 0, nil)
	o := w.nodes[0].outside(outsiderID, outside.Allow)
	for i := range 100 {
		for _, g := range w.guests() {
			to := outsiderID
			if i%10 == 0 {
				to = everybody
			}
			g.send(to, 60+i)
			o.send(g.id)
		}
	}
	for _, g := range w.guests() {
		want := outbound(g.now().sent, outsiderID)
		awaitTrue(t, "all frames to be outside", func() bool { return len(bySource(o.saw())[g.id]) >= len(want) })
		compareFrames(t, "outside", bySource(outbound(o.saw(), outsiderID))[g.id], want)
		g.await("frames from outside", func(received []stamp) bool { return len(bySource(received)[outsiderID]) == 100 })
		compareFrames(t, "from outside", bySource(g.now().received)[outsiderID], o.sentTo(g.id))
	}
	stats, err := w.nodes[0].fabric.ClusterStats(clusterName)
	if err != nil || len(stats.Uplinks) != 1 || stats.Uplinks[0].Sent != 400 || stats.Uplinks[0].Received != 400 {
		t.Errorf("uplinks %+v, %v", stats.Uplinks, err)
	}
}

func TestUplink_Drop(t *testing.T) {
	w := newRig(t, 1, 1, 0, nil)
	o := w.nodes[0].outside(outsiderID, outside.Drop)
	g := w.guests()[0]
	g.send(outsiderID, 60)
	o.send(g.id)
	g.await("the frame from outside", func(received []stamp) bool { return len(received) == 1 })
	awaitTrue(t, "the frame to be dropped", func() bool {
		stats, err := w.nodes[0].fabric.ClusterStats(clusterName)
		return err == nil && stats.Uplinks[0].Dropped.Policy == 1
	})
	if seen := o.saw(); len(seen) != 0 {
		t.Errorf("outside: %v", seen)
	}
}

// TestUplink_HoldsFramesUntilDurable takes cuts under load and makes every second one durable.
// Outside, exactly those frames of each guest may be seen that it had sent before the newest
// durable cut. Frames from outside must be in the images and the channel state of a cut
// without a gap.
func TestUplink_HoldsFramesUntilDurable(t *testing.T) {
	for _, kind := range cutKinds {
		t.Run(kind.name, func(t *testing.T) {
			w := newRig(t, 3, 2, 64, nil)
			o := w.nodes[1].outside(outsiderID, outside.Hold)
			done := make(chan struct{})
			var senders sync.WaitGroup
			all := w.guests()
			for _, g := range all {
				senders.Go(func() {
					for {
						select {
						case <-done:
							return
						case <-time.After(rand.N(time.Millisecond)):
							g.send(pickReceiver(all, g), pickSize())
							g.send(outsiderID, 60)
							o.send(g.id)
						}
					}
				})
			}
			finish := sync.OnceFunc(func() { close(done); senders.Wait() })
			defer finish()
			inFlight := 0
			for epoch := uint64(2); epoch < 14; epoch++ {
				records, err := w.cut(epoch, kind.coloured, -1)
				if err != nil {
					t.Fatal(err)
				}
				checkCut(t, epoch, records)
				for id, r := range records {
					channel := bySource(r.channelFor(t, id))[outsiderID]
					inFlight += len(channel)
					got := append(bySource(r.received)[outsiderID], channel...)
					compareFrames(t, "from outside, up to the cut", got, o.sentTo(id)[:len(got)])
				}
				if epoch%2 == 0 {
					for _, n := range w.nodes {
						n.fabric.Durable(clusterName, epoch)
					}
					n := 0
					for id, r := range records {
						want := outbound(r.sent, outsiderID)
						n += len(want)
						compareFrames(t, "outside", bySource(outbound(o.saw(), outsiderID))[id], want)
					}
					if n == 0 {
						t.Error("no guest sent a frame to the outside: the test proves nothing")
					}
				}
			}
			finish()
			t.Logf("%d frames from outside were in flight at a cut", inFlight)
			before := len(o.saw())
			if _, err := w.cut(14, kind.coloured, -1); err != nil { // after it, all frames are switched
				t.Fatal(err)
			}
			if after := len(o.saw()); after != before {
				t.Errorf("%d frames left the cluster without a durable checkpoint, want none", after-before)
			}
		})
	}
}

func TestUplink_HoldIsBounded(t *testing.T) {
	w := newRig(t, 1, 1, 0, func(c *fabric.Config) { c.HoldBytes = 10_000 })
	o := w.nodes[0].outside(outsiderID, outside.Hold)
	g := w.guests()[0]
	for range 50 {
		g.send(outsiderID, 1000)
	}
	awaitTrue(t, "the frames to be switched", func() bool {
		stats, err := w.nodes[0].fabric.ClusterStats(clusterName)
		if err != nil {
			t.Fatal(err)
		}
		u := stats.Uplinks[0]
		return u.Held+u.Dropped.Full == 50 && u.Dropped.Full > 0 && u.Waiting == u.Held
	})
	w.nodes[0].fabric.Durable(clusterName, 2)
	compareFrames(t, "outside", o.saw(), outbound(g.now().sent, outsiderID)[:len(o.saw())])
	if len(o.saw()) == 0 {
		t.Error("no held frame was released after the checkpoint was durable")
	}
}

// Frames from outside must not wait for a guest that takes none, because those for all other guests
// are behind them. The guest may be on the node of the uplink or on another.
func TestUplink_SlowGuestHoldsUpNoOther(t *testing.T) {
	w := newRig(t, 2, 2, 0, func(c *fabric.Config) {
		c.QueueBytes, c.LinkBytes, c.StallTime = 64<<10, 64<<10, time.Hour
	})
	all := w.guests()
	for _, slow := range []*guest{all[0], all[2]} {
		slow.send(everybody, 60) // so that the node of the uplink learns where it is
		all[1].await("the address", func(r []stamp) bool { return len(bySource(r)[slow.id]) == 1 })
		slow.setDeaf(true)
	}
	o := w.nodes[0].outside(outsiderID, outside.Allow)
	const frames = 2000 // more than the socket, the queues and the link hold
	var sender sync.WaitGroup
	defer sender.Wait()
	defer o.Close()
	sender.Go(func() {
		for _, to := range []int{all[0].id, all[2].id, everybody} {
			for range frames {
				o.send(to)
			}
		}
	})
	awaitTrue(t, "all frames to be switched", func() bool { return uplinkOf(t, w.nodes[0]).Received == 3*frames })
	brisk := w.nodes[0].ports[1]
	awaitTrue(t, "room for one more", func() bool { return brisk.Stats().Waiting == 0 })
	o.send(all[1].id)
	all[1].await("the last frame", func(r []stamp) bool { return r[len(r)-1].dst == all[1].id })
	if s := clusterStats(t, w.nodes[0]); s.Uplinks[0].Dropped.Room == 0 {
		t.Errorf("uplink stats %+v, want frames that found no room", s.Uplinks[0])
	}
}

// Held frames leave only after a checkpoint. If they took all memory, no cut could record a frame, and
// there would never be another checkpoint.
func TestUplink_LeavesMemoryToCuts(t *testing.T) {
	w := newRig(t, 1, 2, 0, func(c *fabric.Config) { c.TotalBytes = 200_000 })
	n := w.nodes[0]
	n.outside(outsiderID, outside.Hold)
	a, b := n.guests[0], n.guests[1]
	const frames = 400
	for range frames {
		a.send(everybody, 1000)
	}
	awaitTrue(t, "the frames to be switched", func() bool { u := uplinkOf(t, n); return u.Held+u.Dropped.Full == frames })
	b.await("the broadcasts", func(r []stamp) bool { return len(r) == frames })

	must(t, n.fabric.BeginCut(clusterName, 2, w.members(), patience))
	for i, g := range []*guest{b, a} {
		p := n.ports[1-i]
		must(t, errors.Join(p.Gate(), p.Drain(budget(t))))
		g.stop()
		must(t, n.recolour(budget(t), 2, 1-i))
		n.resume(1 - i)
		if g == b {
			a.send(b.id, 60) // b has passed its point, a has not
		}
	}
	must(t, n.fabric.SendMarkers(clusterName, 2))
	state, err := n.fabric.ChannelState(clusterName, 2)
	if err != nil || len(state[n.ports[1].Key()]) != 1 {
		t.Errorf("%d frames recorded, %v; want the one that was in flight", len(state[n.ports[1].Key()]), err)
	}
}

func TestUplink_RefusesASecondOne(t *testing.T) {
	w := newRig(t, 1, 1, 0, nil)
	w.nodes[0].outside(outsiderID, outside.Allow)
	second := &outsider{t: t, in: make(chan []byte), gone: make(chan struct{})}
	err := w.nodes[0].fabric.AttachUplink(fabric.UplinkConfig{Cluster: clusterName, Network: "net", Device: second})
	if !errors.Is(err, fabric.ErrExists) {
		t.Errorf("second uplink: %v, want %v", err, fabric.ErrExists)
	}
	select {
	case <-second.gone:
	default:
		t.Error("the device of the refused uplink is still open")
	}
}
