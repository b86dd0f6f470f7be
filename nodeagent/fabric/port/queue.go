package port

import (
	"slices"
	"sync/atomic"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/cut"
)

// Source is another node that sends frames for the port and can hold some of them back.
type Source interface {
	// Hold asks the node to hold back a flow, or to resume it. It does not block.
	Hold(f frame.Flow, hold bool)
}

// Enqueue appends fr, which a guest of this node has sent, to the guest's queue, or writes it
// directly to the guest's socket if the queue is empty. It blocks while the queue has no room. If
// stop is closed meanwhile, it drops the frame. A flooded frame does not wait for a slow guest: if
// there is no room, it is dropped.
func (p *Port) Enqueue(fr frame.Frame, stop <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !p.hasRoom(fr) {
		if p.cushioned() {
			p.absorb(fr)
			return
		}
		if fr.Flooded && p.pace.slow {
			p.miss(fr)
			return
		}
		if !p.awaitRoom(stop) {
			return
		}
	}
	p.accept(fr)
}

// EnqueueFrom is Enqueue for a frame from another node, whose frames for other guests must not
// be held up. While the queue has no room, it asks the node to hold back the frame's flow, and
// still accepts the frames that were in flight. It blocks only if more arrive, and not for a slow
// guest.
func (p *Port) EnqueueFrom(from Source, fr frame.Frame, stop <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !p.hasRoom(fr) {
		slow := p.pace.slow
		switch {
		case p.cushioned():
			p.absorb(fr)
			return
		case !(slow && fr.Flooded) && p.holdBack(from, fr):
			p.accept(fr)
			return
		case slow:
			p.miss(fr)
			return
		case !p.awaitRoom(stop):
			return
		}
	}
	p.accept(fr)
}

// Offer is Enqueue for a frame from outside the cluster, which never waits. It returns false if it
// dropped the frame because the queue has no room.
func (p *Port) Offer(fr frame.Frame) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.hasRoom(fr) {
		return false
	}
	p.accept(fr)
	return true
}

// awaitRoom waits until the queue may have room. It returns false if stop was closed first, and
// counts the caller's frame as dropped. It releases mu while it waits.
//
// Preconditions: mu is held.
func (p *Port) awaitRoom(stop <-chan struct{}) bool {
	room := p.room.Wait()
	p.mu.Unlock()
	defer p.mu.Lock()
	select {
	case <-room:
		return true
	case <-stop:
		p.Counters.Closed.Add(1)
		return false
	}
}

// miss drops a frame because the guest is slow.
//
// Preconditions: mu is held.
func (p *Port) miss(fr frame.Frame) { p.drop(fr, &p.Counters.Stalled) }

// drop drops and counts a frame. If the frame belongs to the channel state of the
// open cut, it is recorded nevertheless, so that the cut lacks nothing.
//
// Preconditions: mu is held.
func (p *Port) drop(fr frame.Frame, counter *atomic.Uint64) {
	if p.judge(fr) == cut.Record {
		p.record(fr.Clone())
	}
	counter.Add(1)
}

// accept sends fr to the guest or lets it wait in a queue. Every frame for the guest comes here,
// except those that sendRun takes while there is no fault.
//
// Preconditions: mu is held.
func (p *Port) accept(fr frame.Frame) {
	if p.phase == detached {
		p.Counters.Closed.Add(1)
		return
	}
	if !p.line.Idle() && p.line.Deaf(Now()) {
		p.Counters.Fault.Add(1)
		return
	}
	if fr.Epoch == frame.Colourless {
		fr.Epoch = p.epoch.Load()
	}
	if p.phase == gated {
		p.Counters.Held.Add(1)
	}
	verdict := p.judge(fr)
	if verdict == cut.Record {
		p.record(fr.Clone())
	}
	if !p.line.Idle() {
		var single bool
		if fr, single = p.impair(fr.Clone()); !single {
			return
		}
		verdict = p.judge(fr)
	}
	if verdict == cut.Wait && p.waitsOn() {
		p.early.frames.PushBack(p.keep(fr))
		p.countFlooded(fr, 1)
		return
	}
	// Early frames that no longer have to wait go first, even if the end of the cut or of
	// the patience has not been handled yet.
	p.releaseEarly()
	if one := [1]frame.Frame{fr}; p.takesAtOnce(one[:]) {
		p.sendAtOnce(one[:])
		return
	}
	p.queue.PushBack(p.keep(fr))
	p.countFlooded(fr, 1)
	p.settled.Broadcast()
}

// countFlooded notes that a frame has begun (1) or ceased (-1) to wait for the guest.
//
// Preconditions: mu is held.
func (p *Port) countFlooded(fr frame.Frame, change int) {
	if fr.Flooded {
		p.flooded += change * fr.Cost()
	}
}

// EnqueueAll is Enqueue for several frames of one local sender, in order. There may be at most
// as many as Config.Switch gets in one call. If the guest's socket takes only some of them, the
// others enter the queue, which may then exceed its limit.
func (p *Port) EnqueueAll(run []frame.Frame, stop <-chan struct{}) {
	if len(run) > 1 && p.sendRun(run) {
		return
	}
	for _, fr := range run {
		p.Enqueue(fr, stop)
	}
}

// EnqueueAllFrom is EnqueueFrom for any number of frames, in order. As with EnqueueAll, an empty queue may
// exceed its limit by a few.
func (p *Port) EnqueueAllFrom(from Source, frames []frame.Frame, stop <-chan struct{}) {
	for run := range slices.Chunk(frames, batchSize) {
		if len(run) > 1 && p.sendRun(run) {
			continue
		}
		for _, fr := range run {
			p.EnqueueFrom(from, fr, stop)
		}
	}
}

// sendRun writes a run directly to the guest. It returns false if its frames must be enqueued
// one by one.
func (p *Port) sendRun(run []frame.Frame) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.line.Idle() || !p.takesAtOnce(run) {
		return false
	}
	for _, fr := range run {
		if p.judge(fr) == cut.Record {
			p.record(fr.Clone())
		}
	}
	p.sendAtOnce(run)
	return true
}

// takesAtOnce reports whether frames may bypass the queue and the writer: both must be idle,
// and no early frame may have to go first.
//
// Preconditions: mu is held.
func (p *Port) takesAtOnce(run []frame.Frame) bool {
	if p.early.frames.Len() > 0 && !p.isEarly(p.early.frames.At(0).Frame) {
		return false // the early frames no longer have to wait, but are not released yet
	}
	return p.phase == open && !p.writing && !p.stalled && p.queue.Len() == 0 && !slices.ContainsFunc(run, p.isEarly)
}

// sendAtOnce writes frames directly to the guest's socket. Frames that do not fit enter the
// queue, and so do frames that arrive meanwhile; see writing. It releases mu while it writes.
//
// Preconditions: mu is held, and takesAtOnce has returned true.
func (p *Port) sendAtOnce(run []frame.Frame) {
	p.writing = true
	p.mu.Unlock()
	n := p.medium.trySendAll(run)
	p.mu.Lock()
	p.writing = false
	for _, fr := range run[:n] {
		p.noteSent(fr)
	}
	if left := run[n:]; len(left) > 0 {
		if p.phase == detached {
			p.Counters.Closed.Add(uint64(len(left)))
		} else {
			var kept [batchSize]entry
			for i, fr := range left {
				kept[i] = p.keep(fr)
				p.countFlooded(fr, 1)
			}
			p.queue.PushFront(kept[:len(left)]) // before the frames that arrived meanwhile
		}
	}
	if p.phase != open || p.queue.Len() > 0 {
		p.settled.Broadcast() // Gate or the writer may wait until writing is false
	}
}

// heldFlow is a flow that another node holds back for the guest.
type heldFlow struct {
	from Source
	flow frame.Flow
}

// holdBack asks a node to hold back the flow of fr; letGo resumes it. holdBack reports whether the
// queue takes fr nevertheless, because the node may have sent it before it knew. That can be as much
// as a link keeps, for each flow. The node's open cut may have let the link keep more (Config.Room in
// package link), so the limit is tight only if the memory is.
//
// Preconditions: mu is held.
func (p *Port) holdBack(from Source, fr frame.Frame) bool {
	h := heldFlow{from, fr.Flow(p.cfg.NetworkID)}
	late, held := p.held[h]
	if !held {
		from.Hold(h.flow, true)
	}
	limit := p.cfg.Limits.LinkBytes
	if !p.cfg.Memory.IsTight() {
		limit = max(limit, p.cfg.Limits.HoldBytes)
	}
	takes := late == 0 || late+fr.Cost() <= limit
	if takes {
		late += fr.Cost()
	}
	p.held[h] = late
	return takes
}

// letGo asks the other nodes to resume some of the flows that they hold back for the guest.
//
// Preconditions: mu is held.
func (p *Port) letGo(which func(heldFlow) bool) {
	for h := range p.held {
		if which(h) {
			h.from.Hold(h.flow, false)
			delete(p.held, h)
		}
	}
}

// waiting returns the cost of all frames that wait for the guest.
//
// Preconditions: mu is held.
func (p *Port) waiting() int { return p.queue.Bytes() + p.early.frames.Bytes() }

// hasRoom reports whether the queue takes fr now. Flooded frames have a share of their own. A guest
// that is behind with frames for itself, for example after a pause, therefore holds up no broadcast.
//
// While a cut drains the egress of a guest, there is always room. The remaining frames are bounded
// by the socket buffers, and a reader that waited here would keep the cut from completing.
//
// Preconditions: mu is held.
func (p *Port) hasRoom(fr frame.Frame) bool {
	if p.phase == detached || p.waiting() == 0 || p.cfg.Cut.Draining.Load() > 0 {
		return true
	}
	waiting, limit := p.waiting(), p.cfg.Limits.QueueBytes
	if p.cfg.Cut.Stopping.Load() > 0 && !p.cfg.Memory.IsHalfUsed() && waiting+fr.Cost() <= p.cfg.Limits.HoldBytes {
		return true
	}
	if p.phase == gated || !p.early.since.IsZero() {
		if !p.cfg.Memory.IsTight() {
			return waiting+fr.Cost() <= p.cfg.Limits.HoldBytes
		}
		limit = min(limit, p.cfg.Limits.HoldBytes)
	}
	if fr.Flooded {
		waiting = p.flooded
	}
	return waiting == 0 || waiting+fr.Cost() <= limit
}

// Relax wakes all senders that wait for room, because the limit may have changed.
func (p *Port) Relax() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.room.Raise()
}
