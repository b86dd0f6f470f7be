package port

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/wait"
)

// A guest goes on sending from its drain until it is stopped. The stop then writes all that is in its transmit ring,
// and purges the first frame for which the socket has no room. No buffer is large enough for that without
// CAP_NET_ADMIN. So QEMU's writes wait for room meanwhile: O_NONBLOCK belongs to the open file, which the port shares
// with QEMU (fcntl(2)).
const (
	// writeLimit ends a write that waits. QEMU does nothing else meanwhile, and must outlive a switch that hangs.
	writeLimit = time.Second
	// roomPoll is the interval at which the port checks that no write waits that long.
	roomPoll = writeLimit / 20
	// madeRoom is a charge whose removal leaves room in any socket. The kernel lets one frame exceed the buffer.
	madeRoom = 4 * frame.Max
)

// charge returns at least what the kernel charges a socket for a frame, and at most about twice that.
func charge(length int) uint64 { return 2*uint64(length) + 1024 }

// stopping is the time from a guest's drain until it has passed the cut, or its gate opens.
type stopping struct {
	timer *time.Timer // nil: it is not that time
	// roomAt is the last poll that found that the socket had room, then or since the poll before. Once hasStood is
	// true, it changes no more. takenThen is Port.taken at that time.
	roomAt    time.Time
	takenThen uint64
}

// beginStopping makes QEMU's writes wait, and lets the queues take the guest's frames as if they were gated.
func (p *Port) beginStopping() error {
	p.mu.Lock()
	err := p.checkGated()
	if err == nil && p.stopping.timer == nil {
		p.cfg.Cut.Stopping.Add(1)
		p.stopping.timer = time.AfterFunc(roomPoll, p.pollRoom)
		p.noteRoom()
	}
	if err == nil { // every time, because the agent undoes it after a cut that has failed
		err = p.wire.block()
	}
	p.mu.Unlock()
	if p.cfg.Relax != nil {
		p.cfg.Relax()
	}
	return err
}

// awaitFlow waits until the switch is seen to take the guest's frames. Whatever happened before does not matter,
// because the guest is not stopped yet.
func (p *Port) awaitFlow(ctx context.Context) error {
	before := p.taken.Load()
	err := wait.Backoff(ctx, minPoll, maxPoll, func() (bool, error) {
		n, err := p.wire.unreadByFabric()
		// Below a quarter, the kernel tells QEMU that the socket is writable (unix_writable in net/unix/af_unix.c).
		return n <= p.wire.egressSize/4 || p.taken.Load()-before >= uint64(p.wire.egressSize), err
	})
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.noteRoom()
	}
	return err
}

// endStopping undoes beginStopping, if it was called.
//
// Preconditions: mu is held.
func (p *Port) endStopping() {
	if p.stopping.timer == nil {
		return
	}
	p.stopping.timer.Stop()
	p.stopping = stopping{}
	p.cfg.Cut.Stopping.Add(-1)
	if err := p.wire.unblock(); err != nil {
		p.cfg.Logger.Error("nic has failed", "guest", p.cfg.Guest, "nic", p.cfg.NIC, "error", err)
	}
}

// noteRoom notes that no write of QEMU is waiting in vain.
//
// Preconditions: mu is held.
func (p *Port) noteRoom() {
	p.stopping.roomAt, p.stopping.takenThen = time.Now(), p.taken.Load()
}

func (p *Port) pollRoom() {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.stopping
	if s.timer == nil {
		return
	}
	s.timer.Reset(roomPoll)
	now, taken := time.Now(), p.taken.Load()
	unread, err := p.wire.unreadByFabric()
	if !s.hasStood() && (err == nil && unread < p.wire.egressSize || taken-s.takenThen >= madeRoom) {
		s.roomAt, s.takenThen = now, taken
	}
}

// hasStood reports whether the socket may have been without room for writeLimit.
func (s *stopping) hasStood() bool { return s.timer != nil && time.Since(s.roomAt) >= writeLimit/2 }

// mayHaveLost reports whether QEMU may have given up a write: the switch stood still or was held up, and the guest has
// sent enough since to fill its socket.
//
// Preconditions: mu is held, and every frame of the guest is switched.
func (p *Port) mayHaveLost() bool {
	return p.stopping.hasStood() && p.taken.Load()-p.stopping.takenThen >= uint64(p.wire.egressSize)
}

// block makes writes to the guest's end wait for writeLimit. QEMU reads only after poll(2), but Reclaim may take the
// frame first, so reads get the shortest limit that there is.
func (w *wire) block() error {
	return w.withFlags(func(fd, flags int) error {
		if flags&unix.O_NONBLOCK == 0 {
			return nil // they wait already
		}
		if err := setLimits(fd, writeLimit, time.Microsecond); err != nil {
			return err
		}
		return unix.SetNonblock(fd, false)
	})
}

// unblock undoes block, also that of a switch that has died: the socket's limit shows whether it was called.
func (w *wire) unblock() error {
	return w.withFlags(func(fd, _ int) error {
		limit, err := unix.GetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO)
		if err != nil || limit.Nano() == 0 {
			return err
		}
		if err := unix.SetNonblock(fd, true); err != nil {
			return err
		}
		return setLimits(fd, 0, 0)
	})
}

// withFlags calls change with the guest's end and its status flags.
func (w *wire) withFlags(change func(fd, flags int) error) (err error) {
	closed := w.guest.Control(func(fd uintptr) {
		var flags int
		if flags, err = unix.FcntlInt(fd, unix.F_GETFL, 0); err == nil {
			err = change(int(fd), flags)
		}
	})
	if err := errors.Join(closed, err); err != nil {
		return fmt.Errorf("set whether QEMU waits for its socket: %w", err)
	}
	return nil
}

func setLimits(fd int, write, read time.Duration) error {
	w, r := unix.NsecToTimeval(write.Nanoseconds()), unix.NsecToTimeval(read.Nanoseconds())
	return errors.Join(
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &w),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &r),
	)
}
