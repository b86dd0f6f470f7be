package pager

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
	"fermata/vmm/qmp"
	"fermata/vmm/uffd"
)

// ErrArrived means that no Link is needed, because all memory has arrived.
var ErrArrived = errors.New("all memory has arrived")

// Pauses between two looks at the record while a unit is being loaded, which takes about half a millisecond.
const (
	firstLook   = 200 * time.Microsecond
	longestLook = 20 * time.Millisecond
)

// Link lets the agent track the writes to memory that is still arriving. It implements capture.Relay.
//
// When the Link ends, the Server lets the guest write again. The Server ends the Link if the agent hangs.
//
// Concurrency: safe for use by several goroutines, but only one may call Serve.
type Link struct {
	*memory
	conn    *net.UnixConn
	relayed chan struct{} // closed when no more faults come from the Server
	alone   atomic.Bool   // the Server has handed over; set before relayed is closed

	// Alone is called when the Link begins to read faults by itself, so that it is safe to revoke the protection. Set it
	// before Serve.
	Alone func() error
}

// Announce tells the Server of the Job in dir that its Target exists.
func Announce(ctx context.Context, dir string) error {
	conn, err := qmp.Connect(ctx, filepath.Join(dir, socketName))
	if err != nil {
		return err
	}
	return conn.Close()
}

// Dial connects to the Server of the Job in dir. It ends an earlier Link.
func Dial(ctx context.Context, dir string, job Job) (_ *Link, err error) {
	conn, err := qmp.Connect(ctx, filepath.Join(dir, socketName))
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, conn.Close())
		}
	}()
	var answer message
	if err = track.send(conn); err == nil {
		err = wait.ForIO(ctx, conn.SetReadDeadline, func() (err error) {
			answer, err = receive(conn)
			return err
		})
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("connect to the page server: %w", err)
	case answer != accepted:
		return nil, ErrArrived
	}
	m, err := openMemory(job)
	if err != nil {
		return nil, err
	}
	if err := m.borrow(dir); err != nil {
		return nil, errors.Join(err, m.close())
	}
	return &Link{memory: m, conn: conn, relayed: make(chan struct{})}, nil
}

// FD returns the guest's userfaultfd. Close closes it.
func (l *Link) FD() *uffd.FD { return l.fd }

// Serve is like uffd.FD.Serve, and passes only faults of writes to handle. The error is uffd.ErrRevoked if the Server
// has ended the Link, or has died.
func (l *Link) Serve(handle func([]uffd.Fault)) error {
	err := l.relay(handle)
	l.alone.Store(err == nil)
	close(l.relayed)
	if err != nil {
		return fmt.Errorf("%w: the link to the page server has ended (%v)", uffd.ErrRevoked, err)
	}
	if err := errors.Join(l.Alone(), l.wakeAll()); err != nil {
		return err
	}
	var failure atomic.Pointer[error] // several threads may serve
	err = l.fd.Serve(func(faults []uffd.Fault) {
		for i, f := range faults {
			if !f.Missing {
				handle(faults[i : i+1])
			} else if err := l.answerHole(f.Addr); err != nil {
				failure.CompareAndSwap(nil, &err)
				l.fd.Stop()
				return
			}
		}
	})
	if first := failure.Load(); first != nil {
		return errors.Join(err, *first)
	}
	return err
}

// relay passes on the faults that the Server sends, until that hands over.
func (l *Link) relay(handle func([]uffd.Fault)) error {
	in := bufio.NewReader(l.conn)
	var fault [1]uffd.Fault
	for {
		m, err := receive(in)
		if err != nil || m.kind() == handedOver {
			return err
		}
		fault[0].Addr = m.addr()
		handle(fault[:])
	}
}

func (l *Link) answerHole(addr uint64) error {
	p, err := l.find(addr)
	if err != nil {
		return err
	}
	return l.fillZeros(p, addr)
}

// Stop makes Serve return, and lets the Server answer write faults again.
func (l *Link) Stop() {
	l.fd.Stop()
	_ = l.conn.Close() // fails only the second time
}

// Close stops Serve and closes all files.
func (l *Link) Close() error {
	l.Stop()
	return l.close()
}

// Check returns uffd.ErrRevoked if a Server may have let the guest write without our knowledge. A Server does that only
// after the connection has ended, so a result of nil is up to date.
//
// Preconditions: Serve has been called, or is about to be.
func (l *Link) Check() error {
	if l.alone.Load() {
		return nil
	}
	poll := []unix.PollFd{{Events: unix.POLLRDHUP}}
	err := descriptor.With(l.conn, func(fd int) (err error) {
		poll[0].Fd = int32(fd)
		for _, err = unix.Poll(poll, 0); errors.Is(err, unix.EINTR); {
			_, err = unix.Poll(poll, 0)
		}
		return err
	})
	if err == nil && poll[0].Revents == 0 {
		return nil
	}
	if <-l.relayed; l.alone.Load() { // the last message may have been handedOver
		return nil
	}
	return fmt.Errorf("%w: the link to the page server has ended", uffd.ErrRevoked)
}

// Has reports whether a part of a block has arrived. Its pages that do not exist are then zeros.
func (l *Link) Has(name string, part extent.Extent) bool { return len(l.lacks(name, part)) == 0 }

// lacks returns the addresses of the units in a part of a block that have not arrived.
func (l *Link) lacks(name string, part extent.Extent) (addrs []uint64) {
	if l.alone.Load() {
		return nil
	}
	i := slices.IndexFunc(l.blocks, func(b block) bool { return b.Name == name })
	b := l.blocks[i]
	for unit := int(part.Off / b.unitBytes()); int64(unit)*b.unitBytes() < part.End(); unit++ {
		if !l.arrived(place{i, unit}) {
			addrs = append(addrs, b.addresses(b.unit(unit)).Addr)
		}
	}
	return addrs
}

// Await has a part of a block loaded, and returns when it has arrived.
func (l *Link) Await(ctx context.Context, name string, part extent.Extent) error {
	for _, addr := range l.lacks(name, part) {
		if err := want.at(addr).send(l.conn); err != nil && !l.Has(name, part) {
			return errors.Join(l.Check(), err)
		}
	}
	return wait.Backoff(ctx, firstLook, longestLook, func() (bool, error) {
		if l.Has(name, part) {
			return true, nil
		}
		return false, l.Check()
	})
}
