package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
)

const (
	// linger is how long a guest may go on writing to a closed connection, or longer if it has not got all data yet.
	linger = 10 * time.Second
	// lingerBytes is how much it may write in all, even if it never reads.
	lingerBytes = 64 << 20
)

// DialGuest connects to a TCP port of a guest, through the coordinator and the gateway of the guest's network. As with
// a net.Dialer, ctx limits only the dialling. The connection has deadlines and the methods CloseWrite and
// SetLinger of a net.TCPConn.
//
// It outlasts checkpoints, and fails with class aborted when the cluster is rolled back, restarted or stopped. After a
// reset, its errors match syscall.ECONNRESET.
func (c *Client) DialGuest(ctx context.Context, cluster, guest string, port uint16) (net.Conn, error) {
	if port == 0 {
		return nil, fault.New(fault.Invalid, "port 0: must be between 1 and 65535")
	}
	conn, err := c.attach(ctx, &api.AttachTarget{Cluster: cluster, Guest: guest, Port: uint32(port), Forwarded: true})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

func (c *Client) attach(ctx context.Context, target *api.AttachTarget) (*guestConn, error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	detach := context.AfterFunc(ctx, end)
	call, err := attach.Dial(life, c.op, target)
	if !detach() {
		err = ctx.Err()
	}
	peer := guestAddress(fmt.Sprintf("%s/%s:%d", target.GetCluster(), target.GetGuest(), target.GetPort()))
	if err != nil {
		end()
		return nil, fmt.Errorf("connect to %s: %w", peer, err)
	}
	conn := &guestConn{call: call, peer: peer, end: end, lingered: make(chan struct{})}
	var received, sent net.Conn
	conn.in, received = net.Pipe()
	conn.out, sent = net.Pipe()
	go conn.carry(received, sent)
	return conn, nil
}

// guestConn is a net.Conn on top of a call. A call has no deadlines, so a pipe for each direction provides them.
type guestConn struct {
	call     *attach.Conn
	peer     guestAddress
	in, out  net.Conn // the caller's ends of the pipes
	end      context.CancelFunc
	lingered chan struct{} // closed some time after Close
	closed   atomic.Bool
	resets   atomic.Bool // Close does; see SetLinger
	finished atomic.Bool // CloseWrite was called
}

// carry copies between the call and the other ends of the pipes. After Close, it returns when the guest has got all
// that was written, and has ended its output or linger is over.
func (g *guestConn) carry(received, sent net.Conn) {
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		// Only a failed call makes these fail, and Read reports that.
		_, _ = io.Copy(g.call, sent)
		if g.closed.Load() && g.resets.Load() && !g.finished.Load() {
			g.call.Abort(net.ErrClosed)
			return
		}
		_, _ = g.call.CloseWrite(), sent.Close()
		select {
		case <-g.lingered:
			g.call.Abort(net.ErrClosed)
		case <-g.call.Done():
		}
	})
	_, err := io.Copy(received, g.call)
	_ = received.Close()
	ended := err == nil
	if errors.Is(err, io.ErrClosedPipe) { // the caller reads no more, but the guest may still read
		_, err = io.CopyN(io.Discard, g.call, lingerBytes)
		ended = errors.Is(err, io.EOF)
	}
	if ended {
		_ = g.call.Wait() // a later Write reports that the connection has ended
	}
	g.end()
	_ = sent.Close()
}

func (g *guestConn) Read(p []byte) (int, error) {
	n, err := g.in.Read(p)
	switch {
	case err != nil && g.closed.Load():
		err = net.ErrClosed
	case errors.Is(err, io.EOF):
		err = cmp.Or(g.failure(), io.EOF)
	}
	return n, err
}

func (g *guestConn) Write(p []byte) (int, error) {
	n, err := g.out.Write(p)
	switch {
	case err != nil && g.closed.Load():
		err = net.ErrClosed
	case errors.Is(err, io.ErrClosedPipe):
		err = cmp.Or(g.failure(), error(syscall.EPIPE))
	}
	return n, err
}

// failure returns why the call has failed, or nil.
func (g *guestConn) failure() error {
	err := g.call.Err()
	if fault.ClassOf(err) == fault.Unknown { // the guest has reset the connection, or the way to it is lost
		return resetError{err}
	}
	return err
}

// resetError is an error that also matches syscall.ECONNRESET, which does not survive the way from the node.
type resetError struct{ error }

func (e resetError) Unwrap() []error { return []error{e.error, syscall.ECONNRESET} }

// CloseWrite ends the guest's input.
func (g *guestConn) CloseWrite() error {
	g.finished.Store(true)
	return g.out.Close()
}

// SetLinger with 0 makes Close reset the connection. Any other value restores the default.
func (g *guestConn) SetLinger(seconds int) error {
	g.resets.Store(seconds == 0)
	return g.checkOpen()
}

// Close does not wait for the guest. As with TCP, data that was written is still delivered.
func (g *guestConn) Close() error {
	if g.closed.Swap(true) {
		return net.ErrClosed
	}
	time.AfterFunc(linger, func() { close(g.lingered) })
	return errors.Join(g.in.Close(), g.out.Close())
}

func (g *guestConn) SetDeadline(t time.Time) error {
	return cmp.Or(g.SetReadDeadline(t), g.SetWriteDeadline(t))
}

func (g *guestConn) SetReadDeadline(t time.Time) error {
	_ = g.in.SetReadDeadline(t) // fails only if the pipe is closed, and then Read does not block
	return g.checkOpen()
}

func (g *guestConn) SetWriteDeadline(t time.Time) error {
	_ = g.out.SetWriteDeadline(t) // as above
	return g.checkOpen()
}

func (g *guestConn) checkOpen() error {
	if g.closed.Load() {
		return net.ErrClosed
	}
	return nil
}

func (g *guestConn) LocalAddr() net.Addr  { return guestAddress("client") }
func (g *guestConn) RemoteAddr() net.Addr { return g.peer }

// guestAddress is a net.Addr such as demo/g1:80.
type guestAddress string

func (guestAddress) Network() string  { return "fermata" }
func (a guestAddress) String() string { return string(a) }
