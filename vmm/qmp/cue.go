package qmp

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
)

// The IDs of the two commands on the connection of a Cue.
const (
	capabilitiesID = 1
	cueID          = 2
)

const (
	// cuePollMS is how often a Cue that waits for the monitor looks at its context, in milliseconds.
	cuePollMS = 20
	// readPoll is the time between two looks whether the monitor has read a command.
	readPoll = 200 * time.Microsecond
	// maxCueInput bounds one message to a Cue, which gets only events and empty replies.
	maxCueInput = 64 << 10
)

// Cue is one command that a monitor has read except for its last byte. QEMU reads one byte at a time
// (monitor_can_read in monitor/monitor.c), which takes longer than most commands run.
//
// A Cue has a monitor and a connection to itself, so nothing but Fire can complete the command. When the connection
// ends, also because this process dies, QEMU discards what it has read (monitor_qmp_event in monitor/qmp.c).
//
// No goroutine reads from the connection, so that events wake nobody.
//
// Concurrency: all methods may be called from any goroutine.
type Cue struct {
	name string   // immutable
	line []byte   // immutable; the whole command
	file *os.File // immutable; the connection

	mu     sync.Mutex
	input  []byte            // guarded by mu; the beginning of a message
	greets bool              // guarded by mu; the greeting has arrived
	events []string          // guarded by mu; names, of which there are at most eventQueue
	errs   map[uint64]*Error // guarded by mu; by the ID of each command that was answered; nil for a success
	broken error             // guarded by mu; why nothing more can be read
}

func encodeCue(call *Call) ([]byte, error) {
	return json.Marshal(command{Execute: call.Name, Arguments: call.Arguments, ID: cueID})
}

// NewCue connects to the monitor at path, and returns when that has read all but the last byte of call. The call's
// Result is not used. The caller must close the Cue.
func NewCue(ctx context.Context, path string, call *Call) (*Cue, error) {
	line, err := encodeCue(call)
	if err != nil {
		return nil, fmt.Errorf("%s: encode arguments: %w", call.Name, err)
	}
	file, err := connectUnpolled(ctx, path)
	if err != nil {
		return nil, fmt.Errorf("connect to monitor %s: %w", path, err)
	}
	c := &Cue{name: call.Name, line: line, file: file, errs: map[uint64]*Error{}}
	if err := c.feed(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("talk to monitor %s: %w", path, err), c.Close())
	}
	return c, nil
}

// connectUnpolled returns a connection that Go's poller does not watch.
func connectUnpolled(ctx context.Context, path string) (_ *os.File, err error) {
	conn, err := Connect(ctx, path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }() // nothing was sent
	own := -1
	err = descriptor.With(conn, func(fd int) (err error) {
		if err = unix.SetNonblock(fd, false); err == nil { // os.NewFile polls only descriptors that do not block
			own, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		}
		return os.NewSyscallError("fcntl", err)
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(own), path), nil
}

func (c *Cue) feed(ctx context.Context) error {
	if err := c.await(ctx, func() bool { return c.greets }); err != nil {
		return fmt.Errorf("greeting: %w", err)
	}
	text := fmt.Appendf(nil, `{"execute":"qmp_capabilities","id":%d}%s`, capabilitiesID, c.line[:len(c.line)-1])
	if err := c.send(text); err != nil {
		return err
	}
	if err := c.reply(ctx, capabilitiesID, "qmp_capabilities"); err != nil {
		return err
	}
	c.mu.Lock()
	delete(c.errs, cueID) // a monitor may send the reply for an earlier connection to this one
	c.mu.Unlock()
	return wait.Until(ctx, readPoll, func() (read bool, _ error) {
		err := descriptor.With(c.file, func(fd int) error {
			unread, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
			read = unread == 0
			return os.NewSyscallError("ioctl SIOCOUTQ", err)
		})
		return read, err
	})
}

// send never blocks, because a socket holds far more than two commands.
func (c *Cue) send(text []byte) error {
	return descriptor.With(c.file, func(fd int) error {
		n, err := unix.SendmsgN(fd, text, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		if err == nil && n < len(text) {
			err = io.ErrShortWrite
		}
		return os.NewSyscallError("sendmsg", err)
	})
}

// Is reports whether the Cue holds the same command as call.
func (c *Cue) Is(call *Call) bool {
	if call.Name != c.name {
		return false
	}
	line, err := encodeCue(call)
	return err == nil && bytes.Equal(line, c.line)
}

// Fire sends the last byte. It must be called at most once.
//
// On error: the byte was not sent, and the monitor will not execute the command.
func (c *Cue) Fire() error { return c.send(c.line[len(c.line)-1:]) }

// Await waits for the reply to a command that was fired. If the monitor refuses the command, the error is an *Error.
// If ctx or the connection ends first, it wraps ErrUnanswered. Await may be repeated.
func (c *Cue) Await(ctx context.Context) error { return c.reply(ctx, cueID, c.name) }

func (c *Cue) reply(ctx context.Context, id uint64, name string) error {
	var refusal *Error
	err := c.await(ctx, func() (answered bool) {
		refusal, answered = c.errs[id]
		return answered
	})
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if refusal != nil {
		return &Error{Command: name, Class: refusal.Class, Desc: refusal.Desc}
	}
	return nil
}

// await reads until arrived, which runs under mu, returns true.
func (c *Cue) await(ctx context.Context, arrived func() bool) error {
	for {
		c.mu.Lock()
		c.read()
		ok, err := arrived(), c.broken
		c.mu.Unlock()
		if err == nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		switch {
		case ok:
			return nil
		case err != nil:
			return fmt.Errorf("%w: %w", ErrUnanswered, err)
		}
		_ = descriptor.With(c.file, func(fd int) error { // after EINTR we poll again, and read finds other errors
			_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, cuePollMS)
			return err
		})
	}
}

// Events returns the names of all events that the monitor has sent on this connection so far. It does not block.
//
// On error: the list may lack some.
func (c *Cue) Events() ([]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for more := true; more; {
		more = c.read() && len(c.events) < eventQueue
	}
	err := c.broken
	if err == nil && (len(c.events) == eventQueue || len(c.input) > 0) {
		err = errors.New("the monitor has more events")
	}
	return slices.Clone(c.events), err
}

// read takes in what has arrived, and reports whether there may be more.
//
// Preconditions: mu is held.
func (c *Cue) read() (more bool) {
	if c.broken != nil {
		return false
	}
	var buf [2 << 10]byte
	var n int
	err := descriptor.With(c.file, func(fd int) (err error) {
		n, _, err = unix.Recvfrom(fd, buf[:], unix.MSG_DONTWAIT)
		return err
	})
	switch {
	case errors.Is(err, unix.EAGAIN):
		return false
	case err == nil && n == 0:
		err = io.EOF
	case err == nil:
		err = c.take(buf[:n])
	}
	if err != nil {
		c.broken = fmt.Errorf("%w: read: %w", ErrClosed, err)
	}
	return err == nil && n == len(buf)
}

// take decodes the messages that b completes.
//
// Preconditions: mu is held.
func (c *Cue) take(b []byte) error {
	c.input = append(c.input, b...)
	for {
		line, rest, whole := bytes.Cut(c.input, []byte("\n"))
		if len(line) > maxCueInput {
			return fmt.Errorf("%w: a line is longer than %d bytes", ErrProtocol, maxCueInput)
		}
		if !whole {
			return nil
		}
		c.input = rest
		m, err := decode(line)
		switch {
		case err != nil:
			return err
		case m.kind == kindGreeting:
			c.greets = true
		case m.kind == kindEvent:
			if len(c.events) < eventQueue {
				c.events = append(c.events, m.event.Name)
			}
		case m.id != capabilitiesID && m.id != cueID:
			return fmt.Errorf("%w: the monitor replied to a command that was never sent", ErrProtocol)
		case m.kind == kindError:
			c.errs[m.id] = &m.failure
		default:
			c.errs[m.id] = nil
		}
	}
}

// Close ends the connection. Unless the command was fired, the monitor discards it. Close is idempotent.
func (c *Cue) Close() error {
	if err := c.file.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}
