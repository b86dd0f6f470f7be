package port

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/wait"
)

const (
	// minPoll and maxPoll bound the interval at which a socket's queue is polled. The
	// kernel does not report when a queue becomes empty. A running QEMU needs
	// microseconds per frame, so one or two polls are usually enough.
	minPoll = 20 * time.Microsecond
	maxPoll = time.Millisecond

	// reclaimSettle is how long the number of unread bytes must not change before
	// frames are taken back. A QEMU that was just stopped still reads one frame, and
	// reading concurrently with it could reorder two.
	reclaimSettle = 2 * time.Millisecond
)

// Gate closes the NIC's ingress. Once it has returned, no frame enters the guest's socket, and
// incoming frames are queued in order. Gate is idempotent and does not wait for the guest.
func (p *Port) Gate() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase == open {
		p.medium.divert()
	}
	return p.stopWriting()
}

// stopWriting closes the gate for the frames that come to the port.
//
// Preconditions: mu is held.
func (p *Port) stopWriting() error {
	if p.phase == detached {
		return fmt.Errorf("gate nic %s: %w", p.cfg.Key, frame.ErrClosed)
	}
	p.phase = gated
	// A deadline in the past interrupts a writer that waits for the guest. Its frame stays
	// at the front of the queue.
	if err := p.medium.setSendDeadline(time.Unix(1, 0)); err != nil {
		return fmt.Errorf("gate nic %s: %w", p.cfg.Key, err)
	}
	for p.writing {
		p.settled.Wait()
	}
	if p.phase == detached {
		return fmt.Errorf("gate nic %s: %w", p.cfg.Key, frame.ErrClosed)
	}
	p.room.Raise() // the limit has changed
	return nil
}

// Ungate opens the NIC's ingress. The queued frames are delivered in order, before any new
// ones. Ungate is idempotent and has no effect after Detach.
func (p *Port) Ungate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase == gated {
		p.phase = open
	}
	p.endStopping()
	p.medium.reopen()
	p.stalled = false // give the guest its full StallTime for the queued frames
	p.settled.Broadcast()
	p.room.Raise()
}

// Drain waits until the guest's receive ring has every frame that was sent to the guest before
// the gate closed, and until the fabric takes the frames that the guest sends. From then until
// PassCut or Ungate, QEMU keeps none of those inside. See "Draining" in the documentation of
// package fabric.
//
// Preconditions: the port is gated, the guest runs.
//
// On error ErrUndrained: up to two of the frames are inside QEMU and will be missing from the
// guest's image; the others are unread. Stop the guest, then call Reclaim. On error
// ErrNotDrained: the fabric has not switched enough of the guest's own frames; stopping the
// guest now may lose one.
func (p *Port) Drain(ctx context.Context) error {
	if err := p.CheckGated(); err != nil {
		return fmt.Errorf("drain nic %s: %w", p.cfg.Key, err)
	}
	if err := p.medium.drain(ctx); err != nil {
		return fmt.Errorf("drain nic %s: %w", p.cfg.Key, err)
	}
	return nil
}

func (p *Port) drain(ctx context.Context) error {
	err := wait.Backoff(ctx, minPoll, maxPoll, func() (bool, error) {
		switch err := p.wire.trySend(p.cfg.Sentinel); {
		case isFull(err):
			return false, nil
		default:
			return err == nil, err
		}
	})
	if err == nil {
		err = wait.Backoff(ctx, minPoll, maxPoll, func() (bool, error) {
			n, err := p.medium.unreadByGuest()
			return n == 0, err
		})
	}
	if err := p.beginStopping(); err != nil {
		return err
	}
	class := ErrUndrained
	if err == nil {
		class, err = ErrNotDrained, p.awaitFlow(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %w", class, err)
	}
	return err
}

// Reclaim takes back every frame that the guest has not read from its socket and puts them at
// the front of the queue. It returns their number, which is 0 after a successful Drain.
//
// Preconditions: the port is gated, the guest is stopped. With taps, its QEMU reads no more frames.
func (p *Port) Reclaim() (int, error) {
	n, err := p.reclaim()
	if err != nil {
		return n, fmt.Errorf("reclaim frames of nic %s: %w", p.cfg.Key, err)
	}
	return n, nil
}

func (p *Port) reclaim() (int, error) {
	if err := p.beginReclaim(); err != nil {
		return 0, err
	}
	back, err := p.medium.takeBack()
	return len(back), errors.Join(err, p.putBack(back))
}

// beginReclaim keeps others from sending to the guest until putBack is called, even if the gate opens
// meanwhile. Otherwise, they could send newer frames before those that are taken back.
func (p *Port) beginReclaim() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.checkGated(); err != nil {
		return err
	}
	p.writing = true
	return nil
}

// takeBack takes all frames out of the guest's socket. After an error it returns those that it has
// taken.
//
// The guest may run again meanwhile, because its watchdog has resumed it, and take frames from the
// same socket. If it takes one that was sent after a frame taken here, that frame is dropped:
// delivered later, it would be out of order.
func (p *Port) takeBack() (back []frame.Frame, err error) {
	unread, err := p.wire.peek()
	if err != nil {
		return nil, err
	}
	taken, err := p.wire.takeBack()
	late := overtaken(unread, taken)
	p.Counters.Overtaken.Add(uint64(late))
	for _, data := range taken[late:] {
		if !p.cfg.Sentinel.is(data) {
			back = append(back, frame.Frame{Data: data})
		}
	}
	return back, err
}

// overtaken returns how many of the frames taken from a socket were sent before one that the guest
// has taken. unread holds all frames that were in the socket.
func overtaken(unread, taken [][]byte) int {
	for i := 1; i <= len(taken); i++ {
		if !bytes.Equal(taken[len(taken)-i], unread[len(unread)-i]) {
			return len(taken) - i + 1
		}
	}
	return 0
}

// putBack puts reclaimed frames at the front of the queue and ends what beginReclaim has begun. It
// drops the frames if the port was detached meanwhile.
func (p *Port) putBack(back []frame.Frame) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing = false
	p.settled.Broadcast() // Gate or the writer may wait until writing is false
	if p.phase == detached {
		p.Counters.Closed.Add(uint64(len(back)))
		return frame.ErrClosed
	}
	for i := range back {
		// The epoch of each frame is no longer known. The newest epoch delivered so far
		// is safe, because Recolour refuses a cut at or below it.
		back[i].Epoch = p.newest
	}
	p.queue.PushFront(entriesOf(back))
	p.Counters.Reclaimed.Add(uint64(len(back)))
	return nil
}

// awaitStandstill waits until the number of bytes that the guest has not read has not changed for
// reclaimSettle, and returns it. This always ends, because a stopped QEMU reads at most one more
// frame.
func (p *Port) awaitStandstill() (unread int, err error) {
	last, since := -1, time.Now()
	err = wait.Backoff(context.Background(), minPoll, maxPoll, func() (done bool, err error) {
		unread, err = p.medium.unreadByGuest()
		if err != nil || unread == 0 {
			return true, err
		}
		if unread != last {
			last, since = unread, time.Now()
		}
		return time.Since(since) >= reclaimSettle, nil
	})
	return unread, err
}

// Inject puts the recorded frames of a checkpoint at the front of the queue. The port keeps the
// slices, which the caller must not modify afterwards.
//
// Preconditions: the port is gated, the guest has not run yet.
func (p *Port) Inject(frames [][]byte) error {
	in := make([]frame.Frame, len(frames))
	for i, data := range frames {
		if len(data) < frame.Min || len(data) > frame.Max {
			return fmt.Errorf("inject frame %d into nic %s: %d bytes: %w", i, p.cfg.Key, len(data), frame.ErrMalformed)
		}
		in[i] = frame.Frame{Data: data, Epoch: p.epoch.Load()}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.checkGated(); err != nil {
		return fmt.Errorf("inject %d frames into nic %s: %w", len(frames), p.cfg.Key, err)
	}
	p.queue.PushFront(entriesOf(in))
	p.Counters.Injected.Add(uint64(len(in)))
	return nil
}

// CheckGated returns ErrNotGated unless the gate is closed.
func (p *Port) CheckGated() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.checkGated()
}

// checkGated returns an error unless the port is gated and its writer does not use the queue.
//
// Preconditions: mu is held.
func (p *Port) checkGated() error {
	switch {
	case p.phase == detached:
		return frame.ErrClosed
	case p.phase != gated || p.writing:
		return ErrNotGated
	}
	return nil
}
