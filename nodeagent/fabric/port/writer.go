package port

import (
	"errors"
	"os"
	"time"

	"fermata/nodeagent/fabric/frame"
)

// outcome is the result of an attempt to send the frame at the front of the queue.
type outcome int

const (
	outcomeKept    outcome = iota // not sent yet
	outcomeSent                   // in the guest's socket
	outcomeStalled                // dropped: the guest takes no frames
	outcomeRefused                // dropped: the kernel refused it
)

// write sends the queue to the guest until the port is detached.
func (p *Port) write() {
	defer p.workers.Done()
	p.mu.Lock()
	defer p.mu.Unlock()
	run := make([]frame.Frame, 0, batchSize)
	for {
		for p.phase == gated || p.phase == open && (p.writing || p.queue.Len() == 0 || p.waitsForCut()) {
			p.pace = pace{} // it is not the guest's fault if it gets no frames
			p.settled.Wait()
		}
		if p.phase == detached {
			return
		}
		run = p.front(run[:0])
		p.writing = true
		wasStalled := p.stalled
		mark := p.stallMark
		p.mu.Unlock()

		n, result, unread := 0, outcomeSent, 0
		if !wasStalled {
			n = p.medium.trySendAll(run)
		}
		if n == 0 {
			if result, unread = p.deliver(run[0].Data, wasStalled, mark); result != outcomeKept {
				n = 1
			}
		}

		p.mu.Lock()
		p.writing = false
		p.settle(run[:n], result, unread)
		clear(run)
		p.settled.Broadcast() // for Gate
	}
}

// front appends to run the frames at the front of the queue that may be sent now, at most
// batchSize.
//
// Preconditions: mu is held, the queue is not empty, and its first frame need not wait for a cut.
func (p *Port) front(run []frame.Frame) []frame.Frame {
	for i := range min(p.queue.Len(), batchSize) {
		fr := p.queue.At(i).Frame
		if i > 0 && p.isEarly(fr) {
			break
		}
		run = append(run, fr)
	}
	return run
}

// settle removes the frames of run from the front of the queue and updates the port's state,
// depending on their outcome.
//
// Preconditions: mu is held.
func (p *Port) settle(run []frame.Frame, result outcome, unread int) {
	if p.phase == detached {
		return // the port has no queue any more
	}
	taken := 0
	for _, fr := range run {
		p.buffers.Put(p.queue.PopFront().buffer)
		p.countFlooded(fr, -1)
		switch result {
		case outcomeSent:
			p.noteSent(fr)
			p.stalled = false
			taken += fr.Cost()
		case outcomeStalled:
			p.Counters.Stalled.Add(1)
			if !p.stalled {
				p.stalled, p.stallMark = true, unread
			}
		default:
			p.Counters.Socket.Add(1)
		}
	}
	p.measure(taken)
}

// pace shows how fast the guest takes frames while its queue is more than half full.
type pace struct {
	since time.Time // when the present measurement began; zero: there is none
	taken int       // cost of the frames that the guest has taken since
	slow  bool      // it took less than half a queue during the last measurement
}

// measure notes that the guest has taken frames of this cost, and wakes those who wait for it when
// half of the queue is free. Other senders may keep it fuller than that for as long as they like, so
// measure also wakes them after each measurement, which lasts StallTime. While the queue is full,
// held flows stay held, except for flooded frames to a slow guest.
//
// Preconditions: mu is held.
func (p *Port) measure(taken int) {
	half := p.cfg.Limits.QueueBytes / 2
	if p.queue.Bytes() <= half { // not after each frame: a waiting sender has many
		p.pace = pace{}
		p.room.Raise()
		p.letGo(func(heldFlow) bool { return true })
		return
	}
	if p.cfg.Cut.Stopping.Load() > 0 { // the limit is far above half
		p.room.Raise()
	}
	now := time.Now()
	if p.pace.since.IsZero() {
		p.pace.since = now
	}
	p.pace.taken += taken
	if now.Sub(p.pace.since) < p.cfg.Limits.StallTime {
		return
	}
	// The writer comes here at least once in each StallTime, unless this process stood still.
	stood := now.Sub(p.pace.since) > 2*p.cfg.Limits.StallTime
	p.pace = pace{since: now, slow: !stood && p.pace.taken < half}
	p.room.Raise()
	full := p.queue.Bytes() >= p.cfg.Limits.QueueBytes
	p.letGo(func(h heldFlow) bool { return !full || p.pace.slow && h.flow.To.IsGroup() })
}

// noteSent records that fr is in the guest's socket.
//
// Preconditions: mu is held.
func (p *Port) noteSent(fr frame.Frame) {
	p.Counters.Sent.Add(1)
	p.newest = max(p.newest, fr.Epoch)
}

// crowded reports whether the queue may be full and hold up senders.
func (p *Port) crowded() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.Bytes()+frame.Max > p.cfg.Limits.QueueBytes && !p.cushioned()
}

// deliver sends one frame to the guest. If the guest's socket is full, deliver waits for at most
// StallTime. The guest is stalled if it took nothing meanwhile although its queue is full. A guest
// that gets no processor for seconds therefore harms no other guest while its frames fit into the
// queue. A guest that was already stalled must first take half of the bytes that it had left unread.
// Otherwise a guest that takes frames very slowly could hold up others for up to StallTime per frame.
func (p *Port) deliver(data []byte, stalled bool, mark int) (result outcome, unread int) {
	before, err := p.medium.unreadByGuest()
	if err == nil && stalled && before > mark/2 {
		return outcomeStalled, before
	}
	if !p.armSend() {
		return outcomeKept, 0
	}
	err = p.medium.send(data)
	switch {
	case err == nil:
		return outcomeSent, 0
	case p.interrupted():
		return outcomeKept, 0
	case errors.Is(err, os.ErrDeadlineExceeded):
		after, err := p.medium.unreadByGuest()
		if err != nil || after < before || !p.crowded() {
			return outcomeKept, 0
		}
		p.cfg.Logger.Warn("guest takes no frames: dropping them", "guest", p.cfg.Guest, "nic", p.cfg.NIC)
		return outcomeStalled, after
	default:
		p.cfg.Logger.Debug("kernel refused a frame", "guest", p.cfg.Guest, "nic", p.cfg.NIC, "bytes", len(data), "error", err)
		return outcomeRefused, 0
	}
}

// armSend allows the next send to wait for StallTime. It returns false if the gate has closed,
// in which case it keeps the deadline that Gate has set.
func (p *Port) armSend() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.phase == open && p.medium.setSendDeadline(time.Now().Add(p.cfg.Limits.StallTime)) == nil
}

// interrupted reports whether the gate has closed or the port was detached, so that the frame
// must stay in the queue.
func (p *Port) interrupted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.phase != open
}
