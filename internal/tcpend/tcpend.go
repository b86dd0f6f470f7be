// Package tcpend is for programs that pass a TCP connection on, and so must never take a broken stream for a whole one,
// nor make it look so. A plain socket does both: it tells only one call about a reset, and its peer reads an ordinary
// end when the process dies.
package tcpend

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

// AwaitDelivery calls delivered until that returns true or ctx ends. No event announces that a peer has acknowledged
// everything, which takes a moment as a rule, but hours if the peer is paused.
func AwaitDelivery(ctx context.Context, delivered func() bool) {
	const firstPause, longestPause = time.Millisecond, 250 * time.Millisecond
	_ = wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) { return delivered(), nil })
}

// Conn is a TCP connection. Until its output has ended, Close resets it, and so does the end of the process.
//
// Concurrency: safe for use by several goroutines.
type Conn struct {
	net.Conn // hides ReadFrom and WriteTo of tcp, which would bypass Read and Write
	tcp      *net.TCPConn

	writeEnded atomic.Bool

	mu     sync.Mutex
	broken error // that the socket has reported; guarded by mu
}

// New takes over a connection.
func New(tcp *net.TCPConn) *Conn {
	_ = tcp.SetLinger(0) // fails only if tcp is closed, which Read and Write report
	return &Conn{Conn: tcp, tcp: tcp}
}

// Read returns io.EOF only if the peer has ended its output in the ordinary way.
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.tcp.Read(p)
	errno, failed := errors.AsType[unix.Errno](err)
	if !failed && !errors.Is(err, io.EOF) {
		return n, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if failed {
		c.broken = errno
	}
	if c.broken != nil {
		return n, c.failure("read", c.broken)
	}
	return n, err
}

// Write writes all of p, or fails.
func (c *Conn) Write(p []byte) (n int, err error) {
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return 0, err
	}
	var refused error
	err = raw.Write(func(fd uintptr) bool {
		// Linux clears a socket's error when it reports it, and later reads return 0 (sock_error in include/net/sock.h).
		// The lock makes such a read wait until the error is noted. The socket does not block.
		c.mu.Lock()
		defer c.mu.Unlock()
		for n < len(p) {
			switch sent, err := unix.SendmsgN(int(fd), p[n:], nil, nil, unix.MSG_NOSIGNAL); err {
			case nil:
				n += sent
			case unix.EINTR:
			case unix.EAGAIN:
				return false
			case unix.EPIPE: // also for a reset that follows the peer's ordinary end (tcp_reset in net/ipv4/tcp_input.c)
				refused = err
				return true
			default:
				refused, c.broken = err, err
				return true
			}
		}
		return true
	})
	if refused != nil {
		return n, c.failure("write", refused)
	}
	return n, err
}

// CloseWrite ends the output in the ordinary way. The kernel then delivers the rest even after Close. It still resets a
// peer that goes on sending.
func (c *Conn) CloseWrite() error {
	c.writeEnded.Store(true)
	_ = c.tcp.SetLinger(-1) // as in New
	return c.tcp.CloseWrite()
}

// Decline closes the connection as a plain socket does: the peer reads an ordinary end, unless it has sent something.
func (c *Conn) Decline() {
	_, _ = c.tcp.SetLinger(-1), c.tcp.Close() // they fail only if it is closed already
}

// Wait implements End. A peer that has closed its socket resets the next data, or a keep-alive probe once its kernel
// has forgotten the connection.
func (c *Conn) Wait() error {
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return err
	}
	err = raw.Read(func(fd uintptr) bool { // each change of the state wakes a reader
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		return err != nil || info.State != unix.BPF_TCP_CLOSE_WAIT
	})
	if err == nil && !c.writeEnded.Load() {
		return c.failure("read", unix.ECONNRESET)
	}
	return err
}

// Flush returns when the peer has acknowledged all that was written, or never will, or ctx ends. A reset discards what
// is still to be sent.
func (c *Conn) Flush(ctx context.Context) {
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return
	}
	AwaitDelivery(ctx, func() (done bool) { // each error means that waiting is useless
		err := raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			done = err != nil || info.State == unix.BPF_TCP_CLOSE || info.Unacked == 0 && info.Notsent_bytes == 0
		})
		return done || err != nil
	})
}

func (c *Conn) failure(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}
