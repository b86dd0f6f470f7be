package port

import (
	"sync/atomic"
	"time"
)

// Stats counts the frames of one NIC since it was attached.
type Stats struct {
	Received  uint64 // received from the guest
	Sent      uint64 // sent to the guest
	Held      uint64 // arrived while the NIC was gated
	Recorded  uint64 // recorded as channel state of a cut
	Early     uint64 // how often frames sent after a cut had to wait until the guest passed it
	Reclaimed uint64 // taken back from a stopped guest
	Injected  uint64 // injected at a restart
	Spoofed   uint64 // came from the guest with the source address of another NIC; delivered, not learnt
	Reordered uint64 // may have been overtaken when frames began to bypass the port again, or in an abandoned cut

	Waiting      uint64 // frames queued now, or kept by an injected fault
	WaitingBytes uint64 // memory of the queued frames
	Gated        bool
	Bypassed     bool // the kernel delivers the frames of other NICs itself
	Stalled      bool // the guest does not take frames
	// EarlyFor is how long frames sent after the open cut have waited for the guest to
	// pass it; 0 if there are none.
	EarlyFor time.Duration

	Dropped Drops
}

// Drops counts the frames of one NIC that were dropped, by reason.
type Drops struct {
	Runt    uint64 // from the guest, shorter than frame.Min
	Giant   uint64 // from the guest, longer than frame.Max
	Stalled uint64 // to the guest, which had taken no frames for StallTime, or too few for flooded ones to wait
	Socket  uint64 // to the guest, refused by the kernel
	Closed  uint64 // to or from the guest while the NIC was being detached
	// Overtaken counts frames taken back from a guest that ran again meanwhile and had already
	// taken later ones.
	Overtaken uint64

	Fault         uint64 // to the guest, by an injected fault that drops frames
	FaultOverflow uint64 // to the guest, by an injected fault that already kept too many frames

	Tap uint64 // to or from a guest with the transport kernel, for lack of room
}

// Total returns the sum over all reasons.
func (d Drops) Total() uint64 {
	return d.Runt + d.Giant + d.Stalled + d.Socket + d.Closed + d.Overtaken + d.Fault + d.FaultOverflow + d.Tap
}

// ByReason returns the counters by the name of the reason.
func (d Drops) ByReason() map[string]uint64 {
	return map[string]uint64{
		"runt": d.Runt, "giant": d.Giant, "stalled": d.Stalled, "socket": d.Socket, "closed": d.Closed, "overtaken": d.Overtaken,
		"fault": d.Fault, "fault-overflow": d.FaultOverflow, "tap": d.Tap,
	}
}

// Counters are the counters behind Stats.
type Counters struct {
	Received, Sent, Held, Recorded, Early, Reclaimed, Injected, Spoofed, Reordered atomic.Uint64

	Runt, Giant, Stalled, Socket, Closed, Overtaken, Fault, FaultOverflow, Tap atomic.Uint64
}

// set is the inverse of Port.Stats.
func (c *Counters) set(s Stats) {
	c.Received.Store(s.Received)
	c.Sent.Store(s.Sent)
	c.Held.Store(s.Held)
	c.Recorded.Store(s.Recorded)
	c.Early.Store(s.Early)
	c.Reclaimed.Store(s.Reclaimed)
	c.Injected.Store(s.Injected)
	c.Spoofed.Store(s.Spoofed)
	c.Reordered.Store(s.Reordered)
	c.Tap.Store(s.Dropped.Tap)
	c.Runt.Store(s.Dropped.Runt)
	c.Giant.Store(s.Dropped.Giant)
	c.Stalled.Store(s.Dropped.Stalled)
	c.Socket.Store(s.Dropped.Socket)
	c.Closed.Store(s.Dropped.Closed)
	c.Overtaken.Store(s.Dropped.Overtaken)
	c.Fault.Store(s.Dropped.Fault)
	c.FaultOverflow.Store(s.Dropped.FaultOverflow)
}

// Stats returns the port's counters.
func (p *Port) Stats() Stats {
	c := &p.Counters
	s := Stats{
		Received:  c.Received.Load(),
		Sent:      c.Sent.Load(),
		Held:      c.Held.Load(),
		Recorded:  c.Recorded.Load(),
		Early:     c.Early.Load(),
		Reclaimed: c.Reclaimed.Load(),
		Injected:  c.Injected.Load(),
		Spoofed:   c.Spoofed.Load(),
		Reordered: c.Reordered.Load(),
		Dropped: Drops{
			Tap:     c.Tap.Load(),
			Runt:    c.Runt.Load(),
			Giant:   c.Giant.Load(),
			Stalled: c.Stalled.Load(),
			Socket:  c.Socket.Load(),
			Closed:  c.Closed.Load(),

			Overtaken: c.Overtaken.Load(),

			Fault:         c.Fault.Load(),
			FaultOverflow: c.FaultOverflow.Load(),
		},
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.medium.count(&s)
	s.Waiting = uint64(p.queue.Len() + p.early.frames.Len() + p.line.Len())
	s.WaitingBytes = uint64(p.waiting() + p.line.Bytes())
	s.Gated, s.Stalled = p.phase == gated, p.stalled
	if !p.early.since.IsZero() {
		s.EarlyFor = time.Since(p.early.since)
	}
	return s
}
