package link

import (
	"bufio"
	"crypto/tls"
	"fmt"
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
	reader prompt.Caller // owned by the reading goroutine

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
	return &socket{Conn: conn, raw: raw}, err
}

// Read implements net.Conn.
func (s *socket) Read(p []byte) (int, error) { return s.reader.Read(s.raw, p) }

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
	return s.Conn.Write(p)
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
	plain  *bufio.Writer // combines short records into one of TLS
	socket *socket
}

// newOutbox takes over all writing to a connection that Transport.dial has made.
func newOutbox(conn net.Conn) *outbox {
	o := &outbox{plain: bufio.NewWriterSize(conn, tlsRecord)}
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	o.socket = conn.(*socket)
	o.socket.mu.Lock()
	defer o.socket.mu.Unlock()
	o.socket.corked = true
	return o
}

// tlsRecord is the most that one TLS record carries (RFC 8446, section 5.1).
const tlsRecord = 16 << 10

// collect encodes records, without sending them.
func (o *outbox) collect(records []record) error {
	for _, r := range records {
		if err := writeRecord(o.plain, r); err != nil {
			return err
		}
	}
	return o.plain.Flush()
}

// send sends what trySend has left, and then records. It waits while the connection is full.
func (o *outbox) send(records []record) error {
	err := o.collect(records)
	if err == nil {
		_, err = o.socket.drain(o.socket.Conn.Write)
	}
	if err != nil {
		return fmt.Errorf("write records: %w", err)
	}
	return nil
}

// trySend is send without waiting. If it returns false, the next send completes the work or returns the error.
func (o *outbox) trySend(records []record) bool {
	if o.collect(records) != nil { // plain keeps the error
		return false
	}
	left, err := o.socket.drain(func(p []byte) (int, error) { return prompt.Write(o.socket.raw, p) })
	return left == 0 && err == nil
}
