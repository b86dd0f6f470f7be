package port

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
)

// Injected faults act between a frame's arrival at the port and the queue. A frame that waits there is in flight like
// one in the queue: it is recorded when it arrives or when the guest passes its point, and never when it moves on.

// Now returns the time by which faults are measured. Unlike the monotonic time of package time, it continues across a
// handover.
func Now() impair.Time {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(fmt.Sprintf("read CLOCK_MONOTONIC: %v", err)) // clock_gettime(2) fails only for a wrong argument
	}
	return impair.Time(ts.Nano())
}

// alarm calls ApplyFaults when a waiting frame is due.
type alarm struct {
	timer *time.Timer // nil: no frame has waited yet
	at    impair.Time // for which the timer is set; 0: it is not
}

// impair passes a frame through the faults. If exactly one frame comes out, the caller must deliver it. Any others are
// in the queue.
//
// Preconditions: mu is held. The frame's bytes never change.
func (p *Port) impair(fr frame.Frame) (_ frame.Frame, single bool) {
	out := p.noteResult(p.line.Pass(Now(), fr))
	if len(out) == 1 {
		return out[0], true
	}
	p.queueAll(out)
	return frame.Frame{}, false
}

// ApplyFaults queues the frames that faults no longer keep. It must be called when a rule was ended before its time,
// and when one has begun.
func (p *Port) ApplyFaults() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.applyFaults(); p.cushioned() {
		p.letGo(func(heldFlow) bool { return true })
		p.room.Raise()
	}
}

// cushioned reports whether nobody may wait for room in the queue; see impair.Rule.Cushion.
//
// Preconditions: mu is held.
func (p *Port) cushioned() bool { return p.line.Cushioned(Now()) }

// absorb takes a frame for a cushioned guest whose queue has no room, or drops it.
//
// Preconditions: mu is held.
func (p *Port) absorb(fr frame.Frame) {
	if p.line.Overflows(Now(), p.waiting()+fr.Cost()) {
		p.drop(fr, &p.Counters.FaultOverflow)
	} else {
		p.accept(fr)
	}
}

// applyFaults is ApplyFaults for callers that hold mu.
func (p *Port) applyFaults() {
	p.alarm.at = 0
	p.queueAll(p.noteResult(p.line.Advance(Now())))
	if p.line.Idle() {
		p.medium.review()
	} else {
		p.medium.divert()
	}
}

// noteResult counts the dropped frames, sets the alarm, and returns the frames for the guest.
//
// Preconditions: mu is held.
func (p *Port) noteResult(r impair.Result) []frame.Frame {
	p.Counters.Fault.Add(r.Dropped)
	p.Counters.FaultOverflow.Add(r.Overflow)
	for i := 0; i < len(r.Hits) && p.cfg.Struck != nil; i++ {
		p.cfg.Struck(p, r.Hits[i])
	}
	if next := p.line.Next(); next != impair.Never && next != p.alarm.at {
		if p.alarm.at = next; p.alarm.timer == nil {
			p.alarm.timer = time.AfterFunc(next-Now(), p.ApplyFaults)
		} else {
			p.alarm.timer.Reset(next - Now())
		}
	}
	return r.Frames
}

// queueAll leaves frames to the writer, even if the queue has no room. It does not release mu, so no cut can find them
// in neither place.
//
// Preconditions: mu is held.
func (p *Port) queueAll(frames []frame.Frame) {
	if len(frames) == 0 {
		return
	}
	for _, fr := range frames {
		if p.isEarly(fr) && p.waitsOn() {
			p.early.frames.PushBack(entry{Frame: fr})
		} else {
			p.releaseEarly()
			p.queue.PushBack(entry{Frame: fr})
		}
		p.countFlooded(fr, 1)
	}
	p.settled.Broadcast()
}

// clearLine drops the frames that faults keep.
//
// Preconditions: mu is held.
func (p *Port) clearLine() {
	p.line.Clear()
	if p.alarm.timer != nil {
		p.alarm.timer.Stop()
	}
}

// Purge discards the frames that are on their way to a guest that a rule has made deaf.
func (p *Port) Purge() error {
	t, has := p.medium.(*taps)
	if !has {
		return nil // QEMU discards them
	}
	p.mu.Lock()
	was := p.phase
	err := p.stopWriting()
	for err == nil && p.queue.Len() > 0 {
		p.countFlooded(p.queue.PopFront().Frame, -1)
		p.Counters.Fault.Add(1)
	}
	p.mu.Unlock()
	if err != nil {
		return err
	}
	if was == open {
		defer p.Ungate()
	}
	back, err := t.takeBack()
	p.Counters.Fault.Add(uint64(len(back)))
	return err
}
