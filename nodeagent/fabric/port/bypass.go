package port

import (
	"context"
	"errors"
	"os"
	"time"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/cut"
)

// The kernel diverts the frames for a card with taps to its port when that is gated or a fault begins. They bypass the
// port again when it has passed on all of them, so none overtakes another.
const (
	// chaseLimit is the number of packets after which an open port gives up catching up. Senders that are faster than
	// the switch would otherwise keep the card at the switch's speed until the next cut.
	chaseLimit = 4 * kernelnet.Depth
	// recountAfter is the number of polls after which a packet that the gate has counted is probably not on its way.
	recountAfter = 10
)

func (t *taps) divert() { t.card.Divert() }

// reopen plugs the tap if a cut was abandoned, because the guest may still be stopped.
func (t *taps) reopen() {
	if t.drained.Swap(false) {
		_ = t.card.Plug() // a full tap has lost a frame either way
	}
	t.doubtTakenBack()
	t.review()
}

// review wakes pump. An error means that it is ending.
func (t *taps) review() { _ = t.card.Hold.SetDeadline(time.Unix(1, 0)) }

// mayBypass reports whether the port has no more use for the card's frames.
//
// Preconditions: Port.mu is held.
func (t *taps) mayBypass() bool { return t.port.phase == open && t.port.line.Idle() }

// tryBypass opens the gate if all frames are in the guest's tap.
//
// Preconditions: taking and Port.mu are held.
func (t *taps) tryBypass() bool {
	p := t.port
	return p.line.Idle() && !p.writing && p.waiting() == 0 && t.card.TryOpen()
}

// pump passes diverted frames to the port, and ends the diversion when it can.
func (t *taps) pump() error {
	var c chase
	for {
		if err := t.advance(&c); err != nil || t.stopped.Load() {
			return err
		}
		if err := t.card.Hold.Await(); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// chase is one attempt to catch up with a card's senders.
type chase struct {
	packets int // taken so far
	polls   int // in a row that have emptied the hold tap, while the gate counted more
}

// advance takes some packets, and decides how long pump waits for more.
func (t *taps) advance(c *chase) error {
	t.taking.Lock()
	defer t.taking.Unlock()
	packets, err := t.take(batchSize)
	if c.packets, c.polls = c.packets+packets, c.polls+1; packets == batchSize || !t.card.Behind() {
		c.polls = 0
	}
	if err == nil && c.polls >= recountAfter {
		c.polls, err = 0, t.recount()
	}
	if err != nil {
		return err
	}
	p := t.port
	p.mu.Lock()
	var until time.Time
	var overtaken uint64
	switch {
	case !t.mayBypass() || !t.card.Diverted() || t.tryBypass():
		*c = chase{}
	case c.packets >= chaseLimit:
		*c, overtaken = chase{}, t.card.ForceOpen()
		p.Counters.Reordered.Add(uint64(p.queue.Len()))
		fallthrough
	default:
		until = time.Now().Add(maxPoll)
	}
	err = t.card.Hold.SetDeadline(until) // under mu, or it could undo a review
	p.mu.Unlock()
	if overtaken == 0 || err != nil {
		return err
	}
	lost, err := t.card.ReadOvertaken(overtaken, func(frames [][]byte) {
		p.Counters.Reordered.Add(uint64(len(frames)))
		t.admit(frames)
	})
	t.noteLost(lost)
	return err
}

// take passes up to limit packets from the hold tap to the port.
//
// Preconditions: taking is held. The same holds for admit, recount and noteLost.
func (t *taps) take(limit int) (packets int, _ error) {
	for ; packets < limit; packets++ {
		frames, err := t.card.ReadHeld()
		if len(frames) == 0 {
			return packets, err
		}
		t.admit(frames)
	}
	return packets, nil
}

// admit never waits for room, because the kernel would not hold up the senders.
func (t *taps) admit(frames [][]byte) {
	p := t.port
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, data := range frames {
		switch fr := (frame.Frame{Data: data, Epoch: t.colour, Sender: frame.Source(data)}); {
		case p.hasRoom(fr):
			p.accept(fr)
		case p.cushioned():
			p.absorb(fr)
		case p.waiting()+fr.Cost() <= p.cfg.Limits.HoldBytes && !p.cfg.Memory.IsHalfUsed():
			p.accept(fr)
		default:
			t.lose(fr)
		}
	}
}

// lose drops a frame for which the port has no room.
//
// Preconditions: taking and Port.mu are held.
func (t *taps) lose(fr frame.Frame) {
	if t.port.judge(fr) != cut.Record {
		t.lost++
	}
	t.port.drop(fr, &t.port.Counters.Tap)
}

func (t *taps) recount() error {
	lost, err := t.card.Recount()
	t.noteLost(lost)
	return err
}

func (t *taps) noteLost(packets uint64) {
	t.lost += packets
	t.port.Counters.Tap.Add(packets)
}

// Seal completes the record of a card with taps: it takes in all frames that the kernel has diverted, and gives later
// ones the new colour. It returns how many diverted frames have found no room since the last call. It does nothing for
// other cards.
//
// Preconditions: the guests of all nodes have passed the open cut and are still stopped, and their frames have reached
// the gate.
func (p *Port) Seal(ctx context.Context, epoch uint64) (lost uint64, err error) {
	t, has := p.medium.(*taps)
	if !has {
		return 0, nil
	}
	t.taking.Lock()
	defer t.taking.Unlock()
	for whole := false; !whole; {
		packets, err := t.take(kernelnet.Depth)
		if whole = packets == 0 && !t.card.Behind(); err == nil && packets == 0 && !whole {
			err = t.recount()
		}
		if err := errors.Join(err, context.Cause(ctx)); err != nil {
			return 0, err
		}
	}
	t.colour, lost, t.lost = max(t.colour, epoch), t.lost, 0
	p.mu.Lock()
	defer p.mu.Unlock()
	t.takenBack = 0
	return lost, p.checkGated() // a gate that has opened by itself may have let frames pass the record
}

// Refill moves the queue of a gated card with taps into the guest's tap, and lets frames bypass the port from now on if
// all have fitted. So the port need not catch up with senders that run again. It does nothing for other cards, or
// unless epoch is that of the open cut, or 0 while none is open.
//
// Preconditions: the guest will run before it is cut again.
func (p *Port) Refill(epoch uint64) error {
	t, has := p.medium.(*taps)
	if !has {
		return nil
	}
	t.taking.Lock()
	defer t.taking.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for round := 0; round < refillRounds && p.checkGated() == nil && p.cfg.Cut.Epoch.Load() == epoch; round++ {
		if round == 0 {
			t.drained.Store(false)
			if err := t.card.Plug(); err != nil && !isFull(err) {
				return err
			}
		}
		for p.queue.Len() > 0 {
			first := [1]frame.Frame{p.queue.At(0).Frame}
			if t.trySendAll(first[:]) == 0 {
				return nil // the writer does the rest
			}
			p.settle(first[:], outcomeSent, 0)
		}
		if t.tryBypass() {
			break
		}
		p.mu.Unlock()
		packets, err := t.take(kernelnet.Depth)
		if p.mu.Lock(); packets == 0 {
			return err
		}
	}
	return nil
}

// refillRounds bounds how often Refill takes more frames. After a restart, the guests of other nodes may run already.
const refillRounds = 8
