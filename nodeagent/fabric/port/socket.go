package port

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/prompt"
)

const (
	// toGuestBuffer is the requested socket buffer for frames to the guest. The kernel
	// doubles it and charges the whole buffer of each frame (about 2.3 KiB for 1,514
	// bytes). It is small because the guest must read all of it before it is stopped.
	// Further frames wait in the port's own queue, which does not delay the stop.
	toGuestBuffer = 256 << 10
	// fromGuestBuffer is the requested socket buffer for frames from the guest. It is
	// large, so that a burst of the guest does not have to wait for the switch.
	fromGuestBuffer = 4 << 20
	// minBuffer is the smallest buffer that the kernel must grant: a few frames of
	// frame.Max.
	minBuffer = 4 * frame.Max
)

// NewPair makes the two ends of a guest NIC's wire. Only the switch gets the fabric end. QEMU
// (-netdev dgram,local.type=fd) and the switch both get the guest end. Both ends are
// close-on-exec.
//
// Unlike a socket with a path, a pair has no limit on queued frames (max_dgram_qlen), lets the
// switch read unread frames back, and survives in QEMU.
//
// To Go, both are blocking descriptors, so that they stay out of the runtime's poller; see
// watch.
func NewPair() (fabricEnd, guestEnd *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make socket pair: %w", err)
	}
	err = errors.Join(
		setBuffers(fds[0], toGuestBuffer),
		setBuffers(fds[1], fromGuestBuffer),
	)
	if err != nil {
		return nil, nil, errors.Join(err, unix.Close(fds[0]), unix.Close(fds[1]))
	}
	return os.NewFile(uintptr(fds[0]), "fabric-end"), os.NewFile(uintptr(fds[1]), "guest-end"), nil
}

// setBuffers sets how many bytes fd may have sent that its peer has not read. On a connected
// pair, only the sender's limit has an effect (unix(7)). The receive buffer is set to the same
// size for tools that display it.
func setBuffers(fd, size int) error {
	for _, o := range []struct{ force, plain int }{
		{unix.SO_SNDBUFFORCE, unix.SO_SNDBUF},
		{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF},
	} {
		// A size above net.core.wmem_max requires CAP_NET_ADMIN. The plain option
		// grants at most that limit.
		if unix.SetsockoptInt(fd, unix.SOL_SOCKET, o.force, size) == nil {
			continue
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, o.plain, size); err != nil {
			return fmt.Errorf("set socket buffer: %w", err)
		}
	}
	got, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
	if err != nil {
		return fmt.Errorf("read socket buffer: %w", err)
	}
	if got < minBuffer {
		return fmt.Errorf("the kernel grants a socket buffer of only %d bytes, need %d: raise net.core.wmem_max", got, minBuffer)
	}
	return nil
}

// wire is the socket pair of one NIC. The fabric holds its own end and a second descriptor of
// the guest's end.
//
// Concurrency: one goroutine may send and one may receive at a time. The other methods may be
// called by any goroutine.
type wire struct {
	fabricEnd *os.File // immutable
	guestEnd  *os.File // immutable
	fabric    syscall.RawConn
	guest     syscall.RawConn
	arrivals  *watch // immutable; waits for frames from the guest
	room      *watch // immutable; waits for room in the guest's socket, and only while send needs it
	// egressSize is the number of unread bytes at which QEMU finds the socket full. Immutable.
	egressSize int

	out    batch          // owned by the sending goroutine
	sender *prompt.Socket // owned by the sending goroutine
}

func newWire(fabricEnd, guestEnd *os.File) (*wire, error) {
	fabric, err := fabricEnd.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("use fabric end: %w", err)
	}
	guest, err := guestEnd.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("use guest end: %w", err)
	}
	var size int
	cerr := guest.Control(func(fd uintptr) {
		size, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF)
		// A switch of 78b78aa6 that has died in a cut leaves a much larger one. The kernel doubles what it is given.
		if size > 2*fromGuestBuffer &&
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, fromGuestBuffer) == nil {
			size = 2 * fromGuestBuffer
		}
	})
	if err := errors.Join(cerr, err); err != nil {
		return nil, fmt.Errorf("read socket buffer of guest end: %w", err)
	}
	w := &wire{fabricEnd: fabricEnd, guestEnd: guestEnd, fabric: fabric, guest: guest, egressSize: size, out: newBatch()}
	w.sender = prompt.NewSocket(fabric)
	if err := w.unblock(); err != nil { // a switch may have ended during a cut
		return nil, err
	}
	if w.arrivals, err = newWatch(fabric, unix.EPOLLIN); err != nil {
		return nil, err
	}
	if w.room, err = newWatch(fabric, 0); err != nil {
		return nil, errors.Join(err, w.arrivals.close())
	}
	return w, nil
}

// trySend sends one frame, or returns EAGAIN when the guest's socket is full.
//
// Preconditions: data is not empty. A datagram of no bytes ends QEMU's netdev.
func (w *wire) trySend(data []byte) error {
	_, err := prompt.Write(w.fabric, data)
	return err
}

// trySendAll sends frames, in order, until the guest's socket is full, and returns how many it
// has sent. It also stops if the kernel refuses a frame for another reason, which the next
// attempt to send that frame returns.
//
// Preconditions: len(frames) <= batchSize; none is empty.
func (w *wire) trySendAll(frames []frame.Frame) (n int) {
	if len(frames) == 1 {
		if _, err := w.sender.TryWrite(frames[0].Data); err != nil {
			return 0
		}
		return 1
	}
	for i, fr := range frames {
		w.out.set(i, fr.Data)
	}
	defer w.out.clear(len(frames))
	n, _ = w.out.send(w.sender, len(frames))
	return n
}

// send waits until the frame is sent, the write deadline passes
// (os.ErrDeadlineExceeded, nothing sent) or the wire is closed.
func (w *wire) send(data []byte) error {
	if err := w.room.want(unix.EPOLLOUT); err != nil {
		return err
	}
	var err error
	werr := w.room.await(func() bool {
		err = w.trySend(data)
		return !isFull(err)
	})
	if werr != nil {
		err = werr
	}
	_ = w.room.want(0) // an error causes at most a needless wake-up
	return err
}

// isFull reports whether a send failed for lack of room, so that it can be retried later.
func isFull(err error) bool { return err == unix.EAGAIN || err == unix.ENOBUFS }

// receiver returns a function that waits for datagrams from the guest and reads as many as fit into
// in. It truncates a datagram that is longer than its buffer. It calls working with true before a
// datagram leaves the socket, and with false only when a later call finds the socket empty. If a caller
// therefore first finds no unread bytes and then no work in progress, all datagrams have been
// handled.
func (w *wire) receiver(in *batch, working func(bool)) func() (int, error) {
	var n int
	var err error
	read := func(fd uintptr) { n, err = in.receive(fd) }
	try := func(uintptr) bool {
		working(true)
		if cerr := w.fabric.Control(read); cerr != nil {
			err = cerr
		}
		if err == unix.EAGAIN {
			working(false)
			return false
		}
		return true
	}
	return func() (int, error) {
		if rerr := w.arrivals.raw.Read(try); rerr != nil {
			return 0, rerr
		}
		return n, err
	}
}

// peek returns all frames that the guest has not read, and leaves them in its socket.
func (w *wire) peek() (frames [][]byte, err error) {
	cerr := w.guest.Control(func(fd uintptr) {
		// With an offset, each call returns the frame after the previous one (socket(7)).
		if err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PEEK_OFF, 0); err != nil {
			return
		}
		frames, err = receiveAll(int(fd), unix.MSG_PEEK)
		err = errors.Join(err, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PEEK_OFF, -1))
	})
	return frames, errors.Join(cerr, err)
}

// takeBack takes all frames that the guest has not read out of its socket. After an error it
// returns those that it has taken.
func (w *wire) takeBack() (frames [][]byte, err error) {
	cerr := w.guest.Control(func(fd uintptr) { frames, err = receiveAll(int(fd), 0) })
	return frames, errors.Join(cerr, err)
}

// receiveAll receives datagrams until there are none. QEMU may change whether the guest's end is
// blocking, so each call passes MSG_DONTWAIT.
func receiveAll(fd, flags int) (all [][]byte, err error) {
	buf := make([]byte, frame.Max)
	for {
		n, _, err := unix.Recvfrom(fd, buf, flags|unix.MSG_DONTWAIT)
		switch err {
		case nil:
			all = append(all, bytes.Clone(buf[:n]))
		case unix.EAGAIN:
			return all, nil
		case unix.EINTR:
		default:
			return all, err
		}
	}
}

// unreadByGuest returns the number of bytes that the kernel charges for frames that the guest
// has not read. It is 0 if there are none.
func (w *wire) unreadByGuest() (int, error) { return unread(w.fabric) }

// unreadByFabric is like unreadByGuest, for frames from the guest to the fabric.
func (w *wire) unreadByFabric() (int, error) { return unread(w.guest) }

func unread(c syscall.RawConn) (n int, err error) {
	cerr := c.Control(func(fd uintptr) { n, err = prompt.Unread(fd) })
	return n, errors.Join(cerr, err)
}

// setSendDeadline sets the deadline of send. A time in the past interrupts a waiting send.
func (w *wire) setSendDeadline(t time.Time) error { return w.room.file.SetReadDeadline(t) }

// close closes both ends and interrupts goroutines that wait for them. Closing again is an
// error.
func (w *wire) close() error {
	return errors.Join(w.unwatch(), w.fabricEnd.Close(), w.guestEnd.Close())
}

// unwatch undoes newWire.
func (w *wire) unwatch() error { return errors.Join(w.arrivals.close(), w.room.close()) }
