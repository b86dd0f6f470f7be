package roundsim

import (
	"fmt"
	"slices"

	"fermata/protocol/round"
)

const (
	wireDelay Time = 20  // the longest way of a frame that is not late; markers are often quicker
	quietTime Time = 25  // after which a cut gives up the frames that have not arrived
	lateDelay Time = 150 // the most that a late frame takes in addition
)

// wire carries the frames of the transport kernel beside a link. It keeps their order, but loses and delays them
// without telling anybody. They have no colour.
type wire struct {
	busyUntil Time

	// The receiver's kernel counts arrivals. Its data plane has the tally.
	arrived int
	tally   tally

	// Only the checks know the rest.
	spoilt   map[int]bool // frames that are lost or late
	inFlight int
	past     wirePast
}

// tally is what a node knows about the frames of one peer.
type tally struct {
	announced int         // all that the peer had sent, by its newest marker
	givenUp   int         // those of them that the previous cut has lacked
	missing   int         // those that it was the first to lack
	ready     round.Epoch // of the peer's newest message ready
}

// wirePast describes the previous cuts of a wire.
type wirePast struct {
	sent     int // frames before the last of them
	lateCuts int // how many of the last ones in a row have left frames on the wire
}

// flushed is what a cut has reported about a wire, and what had happened before.
type flushed struct {
	missing int
	before  wirePast
}

// flush is a node's progress in the step close-channels.
type flush struct {
	marked bool                     // it has sent its own markers
	peers  []round.NodeID           // to these
	heard  Time                     // of the last marker, or of a later frame; 0: markers are missing
	closed map[round.NodeID]flushed // by sender; nil: the record is open
}

func (n *node) wireFrom(peer round.NodeID) *wire { return &n.w.links[linkID{peer, n.name}].wire }

func (w *world) sendOnWire(from, to round.NodeID, number int) {
	n := w.nodes[to]
	wire := n.wireFrom(from)
	if w.nodes[from].isCutOff() || n.isCutOff() || w.chance(w.cfg.WireLoss) {
		wire.spoilt[number] = true
		return
	}
	takes := w.some(wireDelay)
	if w.chance(w.cfg.WireLate) {
		takes += w.some(lateDelay)
	}
	if wire.busyUntil = max(wire.busyUntil, w.now+takes); wire.busyUntil-w.now >= quietTime {
		wire.spoilt[number] = true
	}
	wire.inFlight++
	w.after(wire.busyUntil-w.now, func() {
		wire.inFlight--
		wire.arrived++
		n.takeFrame(frame{from: from, number: number})
		if n.flush.heard != 0 && n.flush.closed == nil && slices.Contains(n.flush.peers, from) {
			w.stats.FramesAwaited++
			n.hear()
			n.closeChannels()
		}
	})
}

// hear begins the quiet time anew.
func (n *node) hear() {
	n.flush.heard = n.w.now
	n.w.after(quietTime, n.closeChannels)
}

// flushWires advances a cut whose markers have all arrived, and reports whether the guest may run.
func (n *node) flushWires() bool {
	if !n.flush.marked {
		return false
	}
	if n.flush.heard == 0 {
		n.hear()
	}
	if n.flush.closed == nil {
		if slices.ContainsFunc(n.flush.peers, n.expectsFrames) && n.w.now-n.flush.heard < quietTime {
			return false
		}
		n.closeRecord()
	}
	unready := func(peer round.NodeID) bool { return n.wireFrom(peer).tally.ready != n.cutOpen }
	return !slices.ContainsFunc(n.flush.peers, unready)
}

// expectsFrames reports whether frames of a peer may still be on their way. It cannot leave out those that earlier
// cuts have given up: they may have come since, and would then be counted in place of others.
func (n *node) expectsFrames(peer round.NodeID) bool {
	wire := n.wireFrom(peer)
	return wire.arrived < wire.tally.announced
}

// closeRecord gives up the frames that have not arrived, and tells the peers that the node is ready.
func (n *node) closeRecord() {
	e := n.cutOpen
	n.flush.closed = map[round.NodeID]flushed{}
	for _, peer := range n.flush.peers {
		wire := n.wireFrom(peer)
		t := &wire.tally
		lacks := max(t.announced-wire.arrived, 0)
		t.missing, t.givenUp = max(lacks-t.givenUp, 0), lacks
		n.flush.closed[peer] = flushed{missing: t.missing, before: wire.past}
		n.w.stats.FramesMissing += t.missing

		if wire.past.sent = t.announced; wire.inFlight == 0 {
			wire.past.lateCuts = 0
		} else {
			wire.past.lateCuts++
			n.w.stats.LateCuts++
		}
	}
	for _, peer := range n.flush.peers {
		n.w.transmit(n.name, peer, func() {
			n.w.nodes[peer].wireFrom(n.name).tally.ready = e
			n.w.nodes[peer].closeChannels()
		})
	}
}

// checkWire checks invariant I20 for one direction.
func (w *world) checkWire(e round.Epoch, from, to round.NodeID) error {
	l, sent, b := w.links[linkID{from, to}], w.nodes[from].durable[e].sent[to], w.nodes[to].durable[e]
	breach := func(format string, args ...any) error {
		return fmt.Errorf("I20: epoch %d, from %s to %s: %s", e, from, to, fmt.Sprintf(format, args...))
	}
	report, closed := b.flushed[from]
	if !closed {
		return breach("the record was not closed")
	}
	has := slices.Concat(b.received[from], b.recorded[from])
	for i, number := range has {
		if number > sent {
			return breach("the image contains frame %d, which had not been sent", number)
		}
		if i > 0 && number <= has[i-1] {
			return breach("frame %d follows frame %d", number, has[i-1])
		}
	}
	absent := 0 // since the previous cut
	for number := report.before.sent + 1; number <= sent; number++ {
		_, present := slices.BinarySearch(has, number)
		if at, died := l.lost[number]; present || died && at < w.check.firstCut[e] {
			continue
		}
		if absent++; !l.wire.spoilt[number] {
			return breach("frame %d was neither lost nor late, but is in no image", number)
		}
	}
	if report.missing < absent && report.before.lateCuts == 0 || report.missing > sent-len(has) {
		return breach("%d frames are missing, but the report says %d", absent, report.missing)
	}
	return nil
}
