package port

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric/frame"
	"fermata/vmm/descriptor"
)

// taps is the medium of a card with the transport kernel. While the port is open and idle, the frames of other cards
// bypass it; see bypass.go. Those that it gets are as a wire would carry them, so the rest of the switch sees no
// offloads.
type taps struct {
	port *Port
	card *kernelnet.Card

	sendDeadline atomic.Pointer[time.Time]
	stopped      atomic.Bool // stopReading was called
	drained      atomic.Bool // the tap has had no plug since a drain
	// takenBack counts the frames that takeBack has returned in a cut that is not sealed yet. If that is abandoned, the
	// guest may have been resumed meanwhile, and read later ones. Unlike a socket, a tap cannot tell. Guarded by Port.mu.
	takenBack uint64

	taking sync.Mutex // held while diverted frames are between the hold tap and the port; taken before Port.mu
	colour uint64     // of diverted frames: the epoch of the last Seal; guarded by taking
	lost   uint64     // diverted frames since then that are in no record; guarded by taking
}

func (t *taps) trySendAll(frames []frame.Frame) int {
	for i, fr := range frames {
		if t.card.Write(fr.Data) != nil {
			return i
		}
	}
	return len(frames)
}

// send polls, because a tap does not report when it has room.
func (t *taps) send(data []byte) error {
	for ; time.Now().Before(*t.sendDeadline.Load()); time.Sleep(maxPoll) {
		if err := t.card.Write(data); !isFull(err) {
			return err
		}
	}
	return os.ErrDeadlineExceeded
}

func (t *taps) setSendDeadline(deadline time.Time) error {
	t.sendDeadline.Store(&deadline)
	return nil
}

// A tap only says whether it is empty.
func (t *taps) unreadByGuest() (int, error)  { return oneIf(t.card.Files().Tap.Unread()) }
func (t *taps) unreadByFabric() (int, error) { return oneIf(t.card.Side.Unread()) }

func oneIf(unread bool, err error) (int, error) {
	if unread {
		return 1, err
	}
	return 0, err
}

func (t *taps) unwatch() error { return nil }
func (t *taps) close() error   { return errors.Join(t.setSendDeadline(time.Time{}), t.card.Close()) }

func (t *taps) read() {
	var both sync.WaitGroup
	for what, loop := range map[string]func() error{"receive from guest": t.readSide, "take diverted frames": t.pump} {
		both.Go(func() {
			if err := loop(); err != nil && !t.stopped.Load() {
				t.port.ended(what, err)
			}
		})
	}
	both.Wait()
}

// readSide switches the guest's frames that the kernel does not forward.
func (t *taps) readSide() error {
	p := t.port
	defer p.busy.Store(false)
	var frames []frame.Frame
	for !t.stopped.Load() {
		p.busy.Store(true) // before a frame leaves the tap; see EgressIdle
		sent, copied, err := t.card.ReadSent()
		if err == nil && len(sent) == 0 {
			p.busy.Store(false)
			err = t.card.Side.Await()
		}
		if err != nil {
			return err
		}
		frames = frames[:0]
		for _, data := range sent {
			if copied {
				p.cfg.Bypassed(p, p.epoch.Load(), data)
			} else if !p.cfg.Sentinel.is(data) {
				frames = append(frames, frame.Frame{Data: data, Epoch: p.epoch.Load(), Sender: p.cfg.MAC})
			}
		}
		p.Counters.Received.Add(uint64(len(frames)))
		for run := range slices.Chunk(frames, batchSize) {
			p.pass(run)
		}
	}
	return nil
}

func (t *taps) stopReading() error {
	t.stopped.Store(true)
	t.port.mu.Lock()
	defer t.port.mu.Unlock()
	t.review()
	return t.card.Side.SetDeadline(time.Unix(1, 0))
}

// drain need not mind the guest's own frames, because a tap never makes a writer wait.
func (t *taps) drain(ctx context.Context) error {
	t.card.Divert() // Refill may have let frames pass since the port was gated
	err := t.card.Drain(ctx)
	t.drained.Store(err == nil)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ErrUndrained, err)
	}
	return err
}

func (t *taps) takeBack() (back []frame.Frame, err error) {
	t.card.Divert()
	if err := t.card.Settle(); err != nil {
		return nil, err
	}
	tap := t.card.Files().Tap
	if unread, err := tap.Unread(); err != nil || !unread {
		return nil, err
	}
	taken, err := tap.TakeBack()
	for _, data := range taken {
		back = append(back, frame.Frame{Data: data})
	}
	t.port.mu.Lock()
	defer t.port.mu.Unlock()
	if t.takenBack += uint64(len(back)); t.port.phase != gated {
		t.doubtTakenBack()
	}
	return back, err
}

// doubtTakenBack counts those frames as reordered.
//
// Preconditions: Port.mu is held.
func (t *taps) doubtTakenBack() {
	t.port.Counters.Reordered.Add(t.takenBack)
	t.takenBack = 0
}

func (t *taps) handOver(s *State) (err error) {
	files := t.card.Files()
	for _, f := range append([]*os.File{files.Hold, files.Side}, files.Tap...) {
		fd, failed := descriptor.Inheritable(f)
		s.Taps, err = append(s.Taps, fd), errors.Join(err, failed)
	}
	// The kernel keeps its own counts.
	s.Stats.Received, s.Stats.Sent = t.port.Counters.Received.Load(), t.port.Counters.Sent.Load()
	return err
}

func (t *taps) count(s *Stats) {
	counts := t.card.Counts()
	s.Received, s.Sent = s.Received+counts.FromGuest, s.Sent+counts.ToGuest
	s.Bypassed = !t.card.Diverted()
}
