package attach

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/login"
)

// abortTime is how long Abort leaves a guest to take the earlier data if its agent is too old to say when it has.
const abortTime = 10 * time.Second

// Conn is the caller's end of a call.
//
// Concurrency: one goroutine may read while another writes. Any may call Close, Done and Err.
type Conn struct {
	// Keys are set if the target has asked for them.
	Keys login.Keys

	stream   grpc.BidiStreamingClient[api.AttachRequest, api.AttachReply]
	cancel   context.CancelFunc
	done     <-chan struct{}
	takesEnd bool

	unread     []byte // only Read uses it, and ended
	ended      bool
	writeEnded bool // only the writer uses it

	mu  sync.Mutex
	err error // with which the call has failed; guarded by mu
}

// Dial returns when the guest has accepted the connection. The connection ends with ctx.
func Dial(ctx context.Context, op api.OperatorClient, target *api.AttachTarget) (_ *Conn, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		if err != nil {
			cancel()
		}
	}()
	c := &Conn{cancel: cancel, done: ctx.Done()}
	if c.stream, err = op.Attach(ctx); err != nil {
		return nil, err
	}
	// After io.EOF, Recv has the reason.
	if err := c.stream.Send(&api.AttachRequest{Target: target}); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	first, err := c.stream.Recv()
	if err == nil && target.GetKeys() {
		c.Keys, err = login.Parse(first.GetKeys())
	}
	if err != nil {
		return nil, err
	}
	if target.GetUdp() && !first.GetUdp() {
		return nil, fault.New(fault.Mismatch, "the agent of guest %s is too old for UDP ports; upgrade it", target.GetGuest())
	}
	c.takesEnd = first.GetTakesEnd()
	return c, nil
}

// Read returns io.EOF when the guest has ended its output, and the error of the call if that has failed.
func (c *Conn) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		if c.ended {
			return 0, io.EOF
		}
		reply, err := c.receive()
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, c.fail(err)
		}
		c.unread, c.ended = reply.GetData(), err != nil || reply.GetEnd()
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// receive releases the call when it has ended.
func (c *Conn) receive() (*api.AttachReply, error) {
	reply, err := c.stream.Recv()
	if err != nil {
		c.cancel()
	}
	return reply, err
}

// fail notes why the call has failed, and returns the first reason.
func (c *Conn) fail(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = cmp.Or(c.err, err)
	return c.err
}

// Write returns io.EOF if the call has ended. Read then returns the reason.
func (c *Conn) Write(p []byte) (n int, err error) {
	for part := range slices.Chunk(p, MaxDataBytes) {
		if err := c.stream.Send(&api.AttachRequest{Data: part}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// CloseWrite ends the guest's input. It counts as writing.
func (c *Conn) CloseWrite() error {
	switch {
	case c.writeEnded:
	case c.takesEnd:
		_ = c.stream.Send(&api.AttachRequest{End: true}) // fails if the call has ended, and Read returns the reason
	default:
		_ = c.stream.CloseSend() // it never fails
	}
	c.writeEnded = true
	return nil
}

// Abort ends the call once the guest is sure to get what was written. The guest then reads a reset or, after
// CloseWrite, the end of its input, and it cannot write any more. That is done when Read or Wait fails, and Read then
// returns cause. A paused guest has a day for it, or 10 s with an agent of release 78b78aa6. Abort counts as writing.
func (c *Conn) Abort(cause error) {
	_ = c.fail(cause) // an earlier reason stays
	if !c.takesEnd {
		time.AfterFunc(abortTime, c.cancel)
	}
	if c.MayAbort() {
		_ = c.stream.Send(&api.AttachRequest{Abort: true}) // fails if the call has ended, which has reset the guest, too
	}
}

// MayAbort reports false if Abort could cut the guest's input short, and the guest would take that for its end. That is
// so after CloseWrite with an agent of release 78b78aa6. It counts as writing.
func (c *Conn) MayAbort() bool { return c.takesEnd || !c.writeEnded }

// Wait returns when the guest has got all that was written. Call it once Read has returned io.EOF.
// Somebody has to call CloseWrite or Abort.
func (c *Conn) Wait() error {
	if _, err := c.receive(); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// Done returns a channel that is closed when Read or Wait has met the end of the call, or the call is cancelled.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Close ends the call at once, and may discard data. Without an earlier CloseWrite, the guest reads a reset.
func (c *Conn) Close() error {
	c.cancel()
	return nil
}

// Err returns the error that Read has met, other than io.EOF. Protocols on top of a connection often lose it.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}
