package link

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"

	"fermata/nodeagent/fabric/prompt"
)

// socket is the TCP connection below TLS. Once it is corked, Write only collects bytes, and so never waits. That lets a
// goroutine that must not wait use TLS, which cannot continue a write that has failed. It also puts many TLS records
// into one system call.
//
// Concurrency: one goroutine may read. One at a time may call flush and tryFlush.
type socket struct {
	net.Conn
	raw    syscall.RawConn
	reader io.Reader // owned by the reading goroutine

	mu      sync.Mutex
	corked  bool   // guarded by mu
	pending []byte // guarded by mu, because TLS may write an alert from Read
}

func newSocket(conn net.Conn) (net.Conn, error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return conn, nil
	}
	raw, err := tcp.SyscallConn()
	return &socket{Conn: conn, raw: raw, reader: prompt.NewSocket(raw)}, err
}

// Read implements net.Conn.
func (s *socket) Read(p []byte) (int, error) { return s.reader.Read(p) }

// Write implements net.Conn.
func (s *socket) Write(p []byte) (int, error) {
	s.mu.Lock()
	corked := s.corked
	if corked {
		s.pending = append(s.pending, p...)
	}
	s.mu.Unlock()
	if corked {
		return len(p), nil
	}
	return s.writeAll(p)
}

// writeAll makes an ordinary system call only if the connection is full.
func (s *socket) writeAll(p []byte) (int, error) {
	n, _ := prompt.Write(s.raw, p) // Write returns the error of a broken connection, too
	if n == len(p) {
		return n, nil
	}
	rest, err := s.Conn.Write(p[n:])
	return n + rest, err
}

// drain passes the collected bytes to write, and returns how many of them it has left.
func (s *socket) drain(write func([]byte) (int, error)) (left int, err error) {
	s.mu.Lock()
	some := s.pending
	s.mu.Unlock()
	if len(some) == 0 {
		return 0, nil
	}
	n, err := write(some)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = s.pending[:copy(s.pending, s.pending[n:])]
	return len(s.pending), err
}

// outbox writes records to the connection of a Sender.
//
// Concurrency: one goroutine at a time.
type outbox struct {
	conn   net.Conn
	short  []byte // short records, which share one of TLS
	err    error  // of the first write that failed
	socket *socket
	prompt *prompt.Socket
	signs  bool // the peer takes signed records
}

// newOutbox takes over all writing to a connection that Transport.dial has made.
func newOutbox(conn net.Conn) *outbox {
	o := &outbox{conn: conn}
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	o.socket = conn.(*socket)
	o.prompt = prompt.NewSocket(o.socket.raw)
	o.socket.mu.Lock()
	defer o.socket.mu.Unlock()
	o.socket.corked = true
	return o
}

// tlsRecord is the most that one TLS record carries (RFC 8446, section 5.1).
const tlsRecord = 16 << 10

// collect encrypts records, without sending them. It is the only use of their buffers.
func (o *outbox) collect(records []queued) error {
	for _, r := range records {
		encoded := r.buffer.Bytes
		if r.kind == recordSigned && !o.signs {
			plain := r.record()
			plain.kind, plain.payload = recordFrame, r.payload()
			header := plain.header()
			encoded = append(header[:], plain.payload...)
		}
		if len(encoded) >= tlsRecord/4 { // a copy would cost more than a TLS record
			o.flush()
			o.write(encoded)
		} else {
			if len(o.short)+len(encoded) > tlsRecord {
				o.flush()
			}
			o.short = append(o.short, encoded...)
		}
	}
	o.flush()
	return o.err
}

func (o *outbox) flush() {
	o.write(o.short)
	o.short = o.short[:0]
}

func (o *outbox) write(p []byte) {
	if o.err == nil && len(p) > 0 {
		_, o.err = o.conn.Write(p)
	}
}

// send sends what trySend has left, and then records. It waits while the connection is full.
func (o *outbox) send(records []queued) error {
	err := o.collect(records)
	if err == nil {
		_, err = o.socket.drain(o.socket.writeAll)
	}
	if err != nil {
		return fmt.Errorf("write records: %w", err)
	}
	return nil
}

// trySend is send without waiting. If it returns false, the next send completes the work or returns the error.
func (o *outbox) trySend(records []queued) bool {
	if o.collect(records) != nil {
		return false
	}
	left, err := o.socket.drain(o.prompt.TryWrite)
	return left == 0 && err == nil
}
