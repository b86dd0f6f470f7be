package port

import (
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// drainedPort returns a port whose guest is about to be stopped.
func drainedPort(t *testing.T) (*Port, net.Conn) {
	t.Helper()
	p, guest := newTestPort(t)
	must(t, p.Gate())
	drained := make(chan error)
	go func() { drained <- p.Drain(t.Context()) }()
	_, err := guest.Read(make([]byte, sentinelLen))
	must(t, errors.Join(err, <-drained))
	return p, guest
}

func TestStopping_QEMUWaitsOnlyUntilItEnds(t *testing.T) {
	for name, end := range map[string]func(*Port) error{
		"point":  func(p *Port) error { p.PassCut(2); return nil },
		"ungate": func(p *Port) error { p.Ungate(); return nil },
		"detach": (*Port).Detach,
		"successor of a dead switch": func(p *Port) error {
			p.cfg.Cut.Stopping.Store(0)
			next, err := newWire(p.wire.fabricEnd, p.wire.guestEnd)
			if err != nil {
				return err
			}
			return next.unwatch()
		},
	} {
		t.Run(name, func(t *testing.T) {
			p, guest := drainedPort(t)
			raw, err := guest.(*net.UnixConn).SyscallConn()
			must(t, err)
			check := func(want bool) {
				t.Helper()
				var flags int
				must(t, raw.Control(func(fd uintptr) { flags, err = unix.FcntlInt(fd, unix.F_GETFL, 0) }))
				must(t, err)
				waits, stopping := flags&unix.O_NONBLOCK == 0, p.cfg.Cut.Stopping.Load() != 0
				if waits != want || stopping != want {
					t.Errorf("writes wait: %t; queues take more: %t; want %t", waits, stopping, want)
				}
			}
			check(true)
			must(t, end(p))
			check(false)
		})
	}
}

// QEMU would otherwise wait for a slow receiver.
func TestStopping_OpenQueuesTakeAsMuchAsGatedOnes(t *testing.T) {
	p := newFullPort(t, unicast)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cfg.Limits.HoldBytes = 2 * p.waiting()
	if p.hasRoom(unicast) {
		t.Fatal("the queue is not full")
	}
	p.cfg.Cut.Stopping.Add(1)
	if !p.hasRoom(unicast) {
		t.Error("the queue holds up a guest that is being stopped")
	}
	if p.cfg.Memory.SetLimit(2 * p.cfg.Memory.Used()); p.hasRoom(unicast) {
		t.Error("the queue takes the memory with which the cut records frames")
	}
}

func TestStopping_BeginsAnewAfterTheAgentHasFreedTheWrites(t *testing.T) {
	p, _ := drainedPort(t)
	must(t, p.wire.withFlags(func(fd, _ int) error { return unix.SetNonblock(fd, true) }))
	must(t, p.beginStopping())
	must(t, p.wire.withFlags(func(_, flags int) error {
		if flags&unix.O_NONBLOCK != 0 {
			t.Error("the next stop would purge a frame")
		}
		return nil
	}))
}

func TestNewWire_NarrowsTheSocketOfAnEarlierReleasesCut(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	p, _ := newTestPort(t)
	must(t, p.wire.withFlags(func(fd, _ int) error {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 64<<20)
	}))
	next, err := newWire(p.wire.fabricEnd, p.wire.guestEnd)
	must(t, err)
	if must(t, next.unwatch()); next.egressSize != p.wire.egressSize {
		t.Errorf("the socket takes %d bytes, want %d", next.egressSize, p.wire.egressSize)
	}
}

func TestCheckCut_RefusesIfAWriteMayHaveFailed(t *testing.T) {
	for name, tc := range map[string]struct {
		busy bool
		want error
	}{
		"a switch that stood still and a busy guest":  {true, ErrOverrun},
		"a switch that stood still and a quiet guest": {},
	} {
		t.Run(name, func(t *testing.T) {
			p, guest := drainedPort(t)
			p.mu.Lock()
			p.stopping.roomAt = p.stopping.roomAt.Add(-writeLimit)
			p.mu.Unlock()
			p.pollRoom() // finds room, but too late
			for sent := 0; sent == 0 || tc.busy && sent < p.wire.egressSize; sent += frame.Max {
				_, err := guest.Write(make([]byte, frame.Max))
				must(t, err)
			}
			err := ErrNotDrained
			for errors.Is(err, ErrNotDrained) {
				must(t, p.AwaitEgress(t.Context()))
				err = p.CheckCut(2)
			}
			if !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}
