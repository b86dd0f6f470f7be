package nodeagent

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// typingPatience is how long a guest may take none of the input of its console, once the last has been sent or the
// socket is full. It is more than the pause of a checkpoint.
const typingPatience = 30 * time.Second

var errUnread = fault.New(fault.Deadline, "the guest does not read its console, so some input is lost")

// typist writes to a keyboard; see guest.Machine.
type typist struct {
	keyboard net.Conn
	patience time.Duration
	giveUp   func(error)
}

func (t typist) Write(p []byte) (int, error) {
	for i := range p {
		err := t.keyboard.SetWriteDeadline(time.Now().Add(t.patience))
		if err == nil {
			_, err = t.keyboard.Write(p[i : i+1])
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.giveUp(errUnread)
		}
		if err != nil {
			return i, err
		}
	}
	return len(p), nil
}

// awaitTyped returns when QEMU has read all that was written to the socket of a console. QEMU reads only as fast as the
// guest does, and discards the rest when the socket is closed.
func awaitTyped(ctx context.Context, console net.Conn, patience time.Duration) error {
	socket, is := console.(syscall.Conn)
	if !is {
		return nil // it has no queue
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	before, moved := 0, time.Now()
	return wait.Backoff(ctx, time.Millisecond, 100*time.Millisecond, func() (bool, error) {
		var queued int // with the kernel's own structures (unix_outq_len in net/unix/af_unix.c)
		var refused error
		err := raw.Control(func(fd uintptr) { queued, refused = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
		if err != nil {
			return true, err
		}
		if queued != before {
			before, moved = queued, time.Now()
		}
		if queued > 0 && time.Since(moved) > patience {
			return true, errUnread
		}
		return queued == 0, refused
	})
}
