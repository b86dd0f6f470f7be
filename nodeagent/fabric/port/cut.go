package port

import (
	"context"
	"fmt"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/cut"
	"fermata/protocol/wait"
)

// judge applies the rules of package cut to a frame for the guest.
func (p *Port) judge(fr frame.Frame) cut.Verdict {
	return cut.Judge(p.cfg.Cut.Epoch.Load(), p.epoch.Load(), fr.Epoch)
}

// isEarly reports whether a frame was sent after its sender's point on the open cut although
// the guest has not passed its own.
func (p *Port) isEarly(fr frame.Frame) bool { return p.judge(fr) == cut.Wait }

// early holds the frames that wait until the guest passes the open cut. They are kept apart
// from the queue, so that older frames and frames from outside still reach the guest. The
// frames of each sender stay in order, because all that it sends after its point are early.
//
// A frame that arrived before this node opened the cut may be early but already in the queue.
// It waits there, together with all frames behind it.
type early struct {
	frames frame.Queue[entry]
	// since is when the first early frame of the open cut arrived. It is zero if there was
	// none, and after the guest has passed the cut.
	since time.Time
}

// waitsOn reports whether early frames must still wait. They wait until the patience has
// passed since the first one of the open cut. The limit is necessary because the cut may have
// failed without this node being informed.
//
// Preconditions: mu is held.
func (p *Port) waitsOn() bool {
	patience := time.Duration(p.cfg.Cut.Patience.Load())
	if p.early.since.IsZero() {
		p.early.since = time.Now()
		p.Counters.Early.Add(1)
		p.room.Raise() // the limit has changed
		time.AfterFunc(patience, p.lookAgain)
		return true
	}
	return time.Since(p.early.since) < patience
}

// waitsForCut reports whether the frame at the front of the queue is early and must wait.
//
// Preconditions: mu is held, the queue is not empty.
func (p *Port) waitsForCut() bool { return p.isEarly(p.queue.At(0).Frame) && p.waitsOn() }

// releaseEarly appends the early frames to the queue if they no longer have to wait.
//
// Preconditions: mu is held.
func (p *Port) releaseEarly() {
	if p.early.frames.Len() == 0 || p.isEarly(p.early.frames.At(0).Frame) && p.waitsOn() {
		return
	}
	for p.early.frames.Len() > 0 {
		p.queue.PushBack(p.early.frames.PopFront())
	}
}

// lookAgain releases the early frames when the patience has passed.
func (p *Port) lookAgain() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase == detached {
		return
	}
	p.releaseEarly()
	p.settled.Broadcast()
}

// channelPhase says whether a port records frames for the channel state of the open cut.
type channelPhase uint8

const (
	channelIdle channelPhase = iota // the port records no frames
	channelOpen                     // the port records frames
	channelFull                     // the frames exceeded the limit, so the port dropped the record
)

// channel is the channel state recorded for the NIC: the frames that were sent before their
// sender's point on the open cut and that the guest had not received at its own.
type channel struct {
	phase  channelPhase
	bytes  int // cost of frames
	frames [][]byte
}

// record adds a frame to the channel state of the open cut. The frame is still delivered.
//
// Preconditions: mu is held. The frame's bytes never change.
func (p *Port) record(fr frame.Frame) {
	if p.channel.phase != channelOpen {
		return
	}
	// The queue may exceed HoldBytes by the frames that a cut drained from senders' sockets.
	if p.channel.bytes+fr.Cost() > 2*p.cfg.Limits.HoldBytes || p.cfg.Memory.IsTight() {
		p.resetChannel(channelFull)
		return
	}
	p.channel.bytes += fr.Cost()
	p.channel.frames = append(p.channel.frames, fr.Data)
	p.cfg.Memory.Charge(fr.Cost())
}

// resetChannel drops the recorded frames.
//
// Preconditions: mu is held.
func (p *Port) resetChannel(next channelPhase) {
	p.cfg.Memory.Charge(-p.channel.bytes)
	p.channel = channel{phase: next}
}

// HasPassed reports whether the guest has passed the cut of an epoch.
func (p *Port) HasPassed(epoch uint64) bool { return cut.Silent(epoch, p.epoch.Load()) }

// CheckCut returns an error that explains why the guest cannot pass the cut of an epoch, or
// nil if it can.
func (p *Port) CheckCut(epoch uint64) error {
	if p.HasPassed(epoch) {
		return nil
	}
	switch idle, err := p.EgressIdle(); {
	case err != nil:
		return err
	case !idle:
		return ErrNotDrained
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.checkGated(); err != nil {
		return err
	}
	if p.mayHaveLost() {
		return ErrOverrun
	}
	if cut.Orphan(epoch, p.newest) {
		return fmt.Errorf("guest has received a frame of epoch %d: %w", p.newest, ErrOrphan)
	}
	return nil
}

// PassCut sets the guest's point on the cut of an epoch and starts recording. It returns false
// if the guest has already passed that cut.
//
// Preconditions: CheckCut has returned nil, and that cut is open.
func (p *Port) PassCut(epoch uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.HasPassed(epoch) {
		return false
	}
	p.epoch.Store(epoch)
	p.endStopping()
	p.releaseEarly() // no frame is early any more
	p.early.since = time.Time{}
	p.resetChannel(channelOpen)
	for i := range p.queue.Len() {
		if e := p.queue.At(i); p.judge(e.Frame) == cut.Record {
			p.record(e.share())
		}
	}
	for _, w := range p.line.Waiting() {
		if p.judge(w.Frame) == cut.Record {
			p.record(w.Frame)
		}
	}
	return true
}

// Recorded ends the recording and returns the recorded frames.
//
// On error ErrChannelFull: there were more frames than may be recorded.
func (p *Port) Recorded() ([][]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.channel.phase == channelFull {
		return nil, ErrChannelFull
	}
	p.channel.phase = channelIdle
	return p.channel.frames, nil
}

// EndCut drops the recorded frames and releases the early ones, which no longer have a cut to
// wait for.
func (p *Port) EndCut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetChannel(channelIdle)
	p.releaseEarly()
	p.early.since = time.Time{}
	p.settled.Broadcast()
}

// EgressIdle reports whether every frame that the guest has sent is switched. The order of the
// two checks matters; see wire.receiver.
func (p *Port) EgressIdle() (bool, error) {
	n, err := p.medium.unreadByFabric()
	if err != nil {
		return false, err
	}
	return n == 0 && !p.busy.Load(), nil
}

// AwaitEgress waits until EgressIdle returns true, or ctx ends.
func (p *Port) AwaitEgress(ctx context.Context) error {
	return wait.Backoff(ctx, minPoll, maxPoll, p.EgressIdle)
}
