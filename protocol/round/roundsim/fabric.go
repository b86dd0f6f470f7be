package roundsim

import (
	"fmt"

	"fermata/protocol/cut"
	"fermata/protocol/round"
)

type linkID struct{ from, to round.NodeID }

// link carries frames and markers from one node to another, in order. If it breaks, it loses
// everything in flight, and reports this to both ends.
type link struct {
	busyUntil Time         // when the last message in flight arrives
	gen       int          // grows when the link breaks
	sent      int          // number of the last frame sent
	lost      map[int]Time // frames that never arrived, and when they were lost
	inFlight  []int        // numbers of the frames in flight

	wire wire // carries the frames instead, with Config.Kernel
}

// guest is the only guest of a node. It does nothing but send and receive frames.
type guest struct {
	stopped, gated bool
	stays          round.Epoch            // the final round since whose cut it has not run; 0: none
	epoch          round.Epoch            // its colour: the epoch of the last cut that it has passed
	newest         round.Epoch            // newest colour of the frames that it has received
	received       map[round.NodeID][]int // numbers of the frames received from each node, in order
	held           []frame                // frames that wait for the gate to open, or for the guest's point
	early          Time                   // since when a frame waits for the guest's point; 0: none waits
}

type frame struct {
	from   round.NodeID
	number int
	epoch  round.Epoch // colour of the sender
}

// image is the part of a checkpoint that contains one guest.
type image struct {
	sent     map[round.NodeID]int   // number of the last frame sent to each node
	received map[round.NodeID][]int // frames received from each node before the point
	recorded map[round.NodeID][]int // channel state: recorded frames from each node
	channels bool                   // the channel state is complete

	flushed map[round.NodeID]flushed // with Config.Kernel, by sender
}

// traffic makes the guest of a node send frames at random times.
func (w *world) traffic(from round.NodeID) {
	n := w.nodes[from]
	if n.up && !n.guest.stopped && len(w.names) > 1 {
		to := w.names[w.rng.IntN(len(w.names))]
		if to != from {
			w.sendFrame(from, to)
		}
	}
	w.after(w.some(12), func() { w.traffic(from) })
}

func (w *world) sendFrame(from, to round.NodeID) {
	l := w.links[linkID{from, to}]
	l.sent++
	if w.cfg.Kernel {
		w.sendOnWire(from, to, l.sent)
		return
	}
	fr := frame{from, l.sent, w.nodes[from].guest.epoch}
	l.inFlight = append(l.inFlight, fr.number)
	w.transmit(from, to, func() {
		l.inFlight = l.inFlight[1:]
		w.nodes[to].takeFrame(fr)
	})
}

func (w *world) sendMarker(from, to round.NodeID, e round.Epoch) {
	l := w.links[linkID{from, to}]
	count := l.sent
	w.transmit(from, to, func() {
		l.wire.tally.announced = count
		w.nodes[to].takeMarker(from, e)
	})
}

// transmit calls deliver when everything that was sent on the link before has arrived.
func (w *world) transmit(from, to round.NodeID, deliver func()) {
	l := w.links[linkID{from, to}]
	if !w.nodes[to].up || w.nodes[from].isCutOff() || w.nodes[to].isCutOff() || w.chance(w.cfg.LinkBreak) {
		w.breakLink(from, to)
		return
	}
	l.busyUntil = max(l.busyUntil, w.now) + w.some(8)
	gen := l.gen
	w.after(l.busyUntil-w.now, func() {
		if gen == l.gen {
			deliver()
		}
	})
}

func (w *world) breakLink(from, to round.NodeID) {
	l := w.links[linkID{from, to}]
	l.gen++
	l.busyUntil = w.now
	if l.lost == nil {
		l.lost = make(map[int]Time)
	}
	for _, number := range l.inFlight {
		l.lost[number] = w.now
	}
	l.inFlight = nil
	for _, end := range []round.NodeID{from, to} {
		n := w.nodes[end]
		if n.up {
			epoch := n.member.Epoch()
			n.input(func() { n.member.StepFailed(epoch, round.StepCloseChannels, "link lost") })
		}
	}
}

func (n *node) takeFrame(fr frame) {
	n.record(fr)
	n.guest.held = append(n.guest.held, fr)
	n.deliver()
}

// judge decides what happens to a frame for the node's guest.
func (n *node) judge(fr frame) cut.Verdict {
	return cut.Judge(uint64(n.cutOpen), uint64(n.guest.epoch), uint64(fr.epoch))
}

// record records a frame if it belongs to the channel state of the open cut.
func (n *node) record(fr frame) {
	if n.recorded != nil && n.flush.closed == nil && n.judge(fr) == cut.Record {
		n.recorded[fr.from] = append(n.recorded[fr.from], fr.number)
		n.w.stats.FramesRecorded++
	}
}

// deliver gives the guest all held frames that need not wait.
func (n *node) deliver() {
	g := &n.guest
	if g.gated {
		return
	}
	var waiting []frame
	for _, fr := range g.held {
		if n.judge(fr) == cut.Wait {
			if n.isPatient() {
				waiting = append(waiting, fr)
				continue
			}
			n.w.stats.PatienceEnds++
		} else if len(waiting) == 0 {
			g.early = 0
		}
		g.received[fr.from] = append(g.received[fr.from], fr.number)
		g.newest = max(g.newest, fr.epoch)
	}
	g.held = waiting
}

// isPatient reports whether early frames must still wait for the guest's point. The time limit
// counts from the first early frame.
func (n *node) isPatient() bool {
	g, w := &n.guest, n.w
	if g.early == 0 {
		g.early = w.now
		w.stats.EarlyFrames++
		w.after(patience, n.deliver)
	}
	return w.now-g.early < patience
}

func (n *node) takeMarker(from round.NodeID, e round.Epoch) {
	n.markers[from] = max(n.markers[from], e)
	n.closeChannels()
}

// closeChannels reports the markers of the open cut to the member when all have arrived.
func (n *node) closeChannels() {
	e := n.cutOpen
	for _, from := range n.members {
		if from != n.name && !cut.Closed(uint64(e), uint64(n.markers[from])) {
			return
		}
	}
	if n.w.cfg.Kernel && !n.flushWires() {
		return
	}
	for _, from := range n.members {
		n.input(func() { n.member.MarkerFrom(e, from) })
	}
}

// checkChannel checks invariant I11 for one direction: the frames that from had sent at its point
// must be exactly the frames that to had received at its point, followed by the recorded frames, in
// order and without duplicates. Frames that a broken link lost before the cut do not count.
func (w *world) checkChannel(e round.Epoch, from, to round.NodeID) error {
	a, b := w.nodes[from].durable[e], w.nodes[to].durable[e]
	l := w.links[linkID{from, to}]
	if !b.channels {
		return fmt.Errorf("I11: epoch %d: %s recorded no channels", e, to)
	}
	if w.cfg.Kernel {
		return w.checkWire(e, from, to)
	}
	next := 1
	for _, number := range append(append([]int(nil), b.received[from]...), b.recorded[from]...) {
		for ; next < number; next++ {
			if at, lost := l.lost[next]; !lost || at >= w.check.firstCut[e] {
				return fmt.Errorf("I11: epoch %d: frame %d from %s to %s is in no image", e, next, from, to)
			}
		}
		if number != next {
			return fmt.Errorf("I11: epoch %d: frame %d from %s to %s is in the image twice", e, number, from, to)
		}
		next++
	}
	for ; next <= a.sent[to]; next++ {
		if at, lost := l.lost[next]; !lost || at >= w.check.firstCut[e] {
			return fmt.Errorf("I11: epoch %d: frame %d from %s to %s is in no image", e, next, from, to)
		}
	}
	if next != a.sent[to]+1 {
		return fmt.Errorf("I11: epoch %d: the image of %s contains frame %d, which %s had not sent", e, to, next-1, from)
	}
	return nil
}
