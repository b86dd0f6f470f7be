// Package qmp is a client for the QEMU Machine Protocol. It supports concurrent
// commands, events, and passing descriptors with a command.
//
// A client owns one connection and never reconnects. After the connection has
// broken, all calls return ErrClosed with the cause, and the caller decides whether
// to connect again. Each message is one line with a JSON object of limited length.
// Anything else ends the connection with ErrProtocol.
package qmp

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
)

var (
	// ErrClosed: the connection has ended.
	ErrClosed = errors.New("monitor connection is closed")

	// ErrUnanswered: the command may have been sent, but no reply has arrived.
	// It is unknown whether the monitor has executed it.
	ErrUnanswered = errors.New("no answer from the monitor")
)

// eventQueue is the capacity of the event queue. A checkpoint causes about five
// events. A subscriber that lags behind by this many has to query the state
// anyway (see Client.Missed).
const eventQueue = 64

// Client is one connection to a monitor.
//
// Concurrency: all methods may be called from any goroutine. The monitor
// executes commands in the order in which they were sent.
type Client struct {
	conn     *net.UnixConn // immutable
	greeting Greeting      // immutable after New

	events  chan Event    // only the reader sends to it and closes it
	missed  atomic.Uint64 // events dropped because the queue was full
	resumes atomic.Uint64 // RESUME events, including dropped ones
	done    chan struct{} // closed by the reader when it has ended
	reader  sync.WaitGroup

	sending *semaphore.Weighted // weight 1; held to write to conn

	mu      sync.Mutex
	lastID  uint64                   // guarded by mu
	waiting map[uint64]chan<- answer // guarded by mu; by command id; each channel has room for its one answer
	cause   error                    // guarded by mu; why the connection ended, nil while it is open
}

type answer struct {
	result json.RawMessage
	err    error
}

// Dial connects to the monitor that listens at path and completes the
// greeting. path may be longer than a socket address.
//
// A QEMU monitor serves one connection at a time. Dial blocks while there is
// another connection, until ctx ends.
func Dial(ctx context.Context, path string) (*Client, error) {
	conn, err := Connect(ctx, path)
	if err != nil {
		return nil, fmt.Errorf("connect to monitor %s: %w", path, err)
	}
	c, err := New(ctx, conn)
	if err != nil {
		return nil, fmt.Errorf("talk to monitor %s: %w", path, err)
	}
	return c, nil
}

// New completes the greeting on conn and returns the client. It takes ownership
// of conn, even if it returns an error.
func New(ctx context.Context, conn *net.UnixConn) (*Client, error) {
	c := &Client{
		conn:    conn,
		events:  make(chan Event, eventQueue),
		done:    make(chan struct{}),
		sending: semaphore.NewWeighted(1),
		waiting: make(map[uint64]chan<- answer),
	}
	in := newLines(conn, maxLine)
	if err := c.readGreeting(ctx, in); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	c.reader.Go(func() { c.read(in) })
	if err := c.Execute(ctx, "qmp_capabilities", nil, nil); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// readGreeting reads the greeting directly, because the reader has not started yet. It skips messages for the previous
// client, which QEMU goes on sending until just before it greets (monitor_qmp_event in monitor/qmp.c).
func (c *Client) readGreeting(ctx context.Context, in *lines) error {
	for {
		var line []byte
		err := wait.ForIO(ctx, c.conn.SetReadDeadline, func() (err error) {
			line, err = in.next()
			return err
		})
		if err != nil {
			if ctx.Err() != nil {
				return fmt.Errorf("greeting: %w: %w", ErrUnanswered, err)
			}
			return fmt.Errorf("greeting: %w", err)
		}
		m, err := decode(line)
		if err != nil {
			return fmt.Errorf("greeting: %w", err)
		}
		if m.kind == kindGreeting {
			c.greeting = m.greeting
			return nil
		}
	}
}

// Greeting returns the monitor's greeting.
func (c *Client) Greeting() Greeting { return c.greeting }

// Peer returns the process that created the monitor's socket (SO_PEERCRED,
// unix(7)).
func (c *Client) Peer() (*unix.Ucred, error) { return descriptor.Peer(c.conn) }

// Dup duplicates the connection's descriptor, for a process that must be able to
// use the connection when this one hangs.
func (c *Client) Dup() (*os.File, error) { return c.conn.File() }

// Events returns the event queue, which is closed when the connection has ended.
// All callers share the same queue. While it is full, new events are dropped and
// counted by Missed.
func (c *Client) Events() <-chan Event { return c.events }

// Missed returns the number of dropped events. If it has grown, the subscriber
// must query the state that it follows.
func (c *Client) Missed() uint64 { return c.missed.Load() }

// Resumes returns how often the guest has been resumed during this connection, by anybody. When a
// command returns, the count includes everything that happened before QEMU replied.
func (c *Client) Resumes() uint64 { return c.resumes.Load() }

// Sent returns how many commands were begun on this connection.
func (c *Client) Sent() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastID
}

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.done }

// Close ends the connection and waits for the client's goroutine. Pending
// commands return ErrUnanswered. It is idempotent.
func (c *Client) Close() error {
	c.end(ErrClosed)
	c.reader.Wait()
	return nil
}

// Execute runs a command and decodes its reply into result, unless that is
// nil. arguments is nil or anything that marshals to a JSON object.
//
// If the monitor refuses the command, the error is an *Error. If ctx or the
// connection ends before the reply, the error wraps ErrUnanswered and the cause.
func (c *Client) Execute(ctx context.Context, name string, arguments, result any) error {
	return c.execute(ctx, name, arguments, result, nil)
}

// ExecuteWithFile is like Execute and also passes one descriptor, as getfd and
// add-fd require. The caller keeps file.
func (c *Client) ExecuteWithFile(ctx context.Context, name string, arguments, result any, file *os.File) error {
	return descriptor.With(file, func(fd int) error {
		return c.execute(ctx, name, arguments, result, unix.UnixRights(fd))
	})
}

// Call is one command of a batch.
type Call struct {
	Name      string
	Arguments any // nil, or anything that marshals to a JSON object
	Result    any // pointer into which the reply is decoded; nil if it is not wanted

	Err error // set by Batch: the error that Execute would return
}

// Batch sends several commands together, so that the monitor can execute them
// without waiting for us in between. It executes all of them, even if it refuses
// one. Batch returns when all replies have arrived, and joins all errors.
func (c *Client) Batch(ctx context.Context, calls ...*Call) error {
	c.batch(ctx, nil, calls...)
	var errs []error
	for _, call := range calls {
		errs = append(errs, call.Err)
	}
	return errors.Join(errs...)
}

func (c *Client) execute(ctx context.Context, name string, arguments, result any, rights []byte) error {
	call := &Call{Name: name, Arguments: arguments, Result: result}
	c.batch(ctx, rights, call)
	return call.Err
}

// batch sends calls, together with rights, and sets the Err of each.
func (c *Client) batch(ctx context.Context, rights []byte, calls ...*Call) {
	replies := make([]<-chan answer, len(calls))
	var lines []byte
	err := func() error {
		for i, call := range calls {
			id, reply, err := c.register()
			if err != nil {
				return err
			}
			defer c.forget(id)
			replies[i] = reply
			line, err := json.Marshal(command{Execute: call.Name, Arguments: call.Arguments, ID: id})
			if err != nil {
				return fmt.Errorf("encode arguments: %w", err)
			}
			lines = append(append(lines, line...), '\n')
		}
		if err := c.send(ctx, lines, rights); err != nil {
			return err
		}
		for i, call := range calls {
			select {
			case a := <-replies[i]:
				call.Err = finish(call.Name, a, call.Result)
			case <-ctx.Done():
				call.Err = fmt.Errorf("%s: %w: %w", call.Name, ErrUnanswered, context.Cause(ctx))
			}
		}
		return nil
	}()
	if err != nil {
		for _, call := range calls {
			call.Err = fmt.Errorf("%s: %w", call.Name, err)
		}
	}
}

func finish(name string, a answer, result any) error {
	var refusal *Error
	if errors.As(a.err, &refusal) {
		refusal.Command = name
		return refusal
	}
	if a.err != nil {
		return fmt.Errorf("%s: %w", name, a.err)
	}
	if result == nil {
		return nil
	}
	if err := json.Unmarshal(a.result, result); err != nil {
		return fmt.Errorf("%s: %w: reply: %w", name, ErrProtocol, err)
	}
	return nil
}

// register allocates a command id and the channel for its reply.
func (c *Client) register() (uint64, <-chan answer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause != nil {
		return 0, nil, c.cause
	}
	c.lastID++
	reply := make(chan answer, 1)
	c.waiting[c.lastID] = reply
	return c.lastID, reply, nil
}

func (c *Client) forget(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.waiting, id)
}

// send writes complete lines. If ctx ends in the middle of a line, send ends the
// connection, because the monitor has received only a part of the line.
func (c *Client) send(ctx context.Context, line, rights []byte) error {
	// The end of the connection also ends this wait, because it interrupts the holder's write.
	if c.sending.Acquire(ctx, 1) != nil {
		return fmt.Errorf("not sent: %w", context.Cause(ctx))
	}
	defer c.sending.Release(1)
	if err := c.why(); err != nil {
		return err
	}
	err := wait.ForIO(ctx, c.conn.SetWriteDeadline, func() error {
		n, _, err := c.conn.WriteMsgUnix(line, rights, nil)
		if err == nil && n < len(line) {
			_, err = c.conn.Write(line[n:])
		}
		return err
	})
	if err != nil {
		c.end(fmt.Errorf("%w: write: %w", ErrClosed, err))
		return fmt.Errorf("%w: write: %w", ErrUnanswered, err)
	}
	return nil
}

// read runs in the reader's goroutine, which alone reads from conn.
func (c *Client) read(in *lines) {
	defer close(c.done)
	defer close(c.events)
	for {
		line, err := in.next()
		if err != nil {
			c.end(fmt.Errorf("%w: read: %w", ErrClosed, err))
			return
		}
		m, err := decode(line)
		if err == nil {
			err = c.take(m)
		}
		if err != nil {
			c.end(fmt.Errorf("%w: %w", ErrClosed, err))
			return
		}
	}
}

// take delivers a message to the event queue or to the caller that waits for it.
func (c *Client) take(m message) error {
	switch m.kind {
	case kindEvent:
		if m.event.Name == "RESUME" {
			c.resumes.Add(1)
		}
		select {
		case c.events <- m.event:
		default:
			c.missed.Add(1)
		}
		return nil
	case kindReturn, kindError:
		return c.answer(m)
	default:
		return fmt.Errorf("%w: the monitor sent a second greeting", ErrProtocol)
	}
}

func (c *Client) answer(m message) error {
	if !m.hasID {
		return fmt.Errorf("%w: the monitor sent a reply without an id: %s", ErrProtocol, bytes.TrimSpace([]byte(m.failure.Desc)))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.id > c.lastID {
		return fmt.Errorf("%w: the monitor replied to command %d, which was never sent", ErrProtocol, m.id)
	}
	reply, ok := c.waiting[m.id]
	if !ok {
		return nil // the caller no longer waits for it
	}
	delete(c.waiting, m.id)
	a := answer{result: m.result}
	if m.kind == kindError {
		refusal := m.failure
		a.err = &refusal
	}
	reply <- a
	return nil
}

// end closes the connection and fails all pending commands. Only the first cause
// is kept.
func (c *Client) end(cause error) {
	c.mu.Lock()
	first := c.cause == nil
	if first {
		c.cause = cause
	}
	waiting := c.waiting
	c.waiting = make(map[uint64]chan<- answer)
	c.mu.Unlock()
	for _, reply := range waiting {
		reply <- answer{err: fmt.Errorf("%w: %w", ErrUnanswered, cause)}
	}
	if first {
		c.conn.Close()
	}
}

// why returns the reason why the connection has ended, or nil while it is open.
func (c *Client) why() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cause
}
