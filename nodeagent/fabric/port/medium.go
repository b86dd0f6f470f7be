package port

import (
	"context"
	"errors"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/vmm/descriptor"
)

// medium is what lies between a port and its guest: a socket pair, or taps in the kernel.
type medium interface {
	// These are as those of wire.
	trySendAll(frames []frame.Frame) int
	send(data []byte) error
	setSendDeadline(t time.Time) error
	unreadByGuest() (int, error)
	unreadByFabric() (int, error)
	unwatch() error
	close() error

	// read switches the guest's frames until stopReading or close is called.
	read()
	stopReading() error
	// drain and takeBack do the work of Port.Drain and Port.Reclaim.
	drain(ctx context.Context) error
	takeBack() ([]frame.Frame, error)
	// handOver puts copies of the descriptors into a state.
	handOver(s *State) error

	// divert makes all frames for the guest come to the port, until that is open and idle. review says that it may be
	// by now, and reopen that it was ungated. count adds the frames that did not come to the port. For all of these,
	// Port.mu must be held.
	divert()
	reopen()
	review()
	count(s *Stats)
}

// sockets is the medium of a card whose frames all pass the switch.
type sockets struct {
	*wire
	port *Port
}

func (s sockets) read()                           { s.port.readSocket() }
func (s sockets) stopReading() error              { return s.arrivals.file.SetReadDeadline(time.Unix(1, 0)) }
func (s sockets) drain(ctx context.Context) error { return s.port.drain(ctx) }

func (s sockets) takeBack() ([]frame.Frame, error) {
	if unread, err := s.port.awaitStandstill(); err != nil || unread == 0 {
		return nil, err
	}
	return s.port.takeBack()
}

func (s sockets) handOver(state *State) error {
	var nearErr, farErr error
	state.FabricEnd, nearErr = descriptor.Inheritable(s.fabricEnd)
	state.GuestEnd, farErr = descriptor.Inheritable(s.guestEnd)
	return errors.Join(nearErr, farErr)
}

func (sockets) divert()      {}
func (sockets) reopen()      {}
func (sockets) review()      {}
func (sockets) count(*Stats) {}
