package link

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/internal/buffer"
)

const (
	// receiveBytes is how much one system call fetches: several long frames, which still fit into a processor's cache.
	receiveBytes = 128 << 10
	// receiveBatch bounds the records that are handled together.
	receiveBatch = 64
)

// inbox reads records into one buffer, and lends their payloads from there.
//
// Concurrency: one goroutine at a time.
type inbox struct {
	from   io.Reader
	ahead  *readAhead // below from; nil: from is not TLS
	memory []byte
	unread []byte   // part of memory
	lent   []record // their payloads are parts of memory
}

// readAhead lets one system call fetch many TLS records.
type readAhead struct {
	buffer *bufio.Reader
	// onlyBuffered makes Read time out instead of fetching more. TLS can continue a read that has timed out.
	onlyBuffered bool
}

func (a *readAhead) Read(p []byte) (int, error) {
	if a.onlyBuffered && a.buffer.Buffered() == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	return a.buffer.Read(p)
}

// newInbox takes over all reading from a connection.
func newInbox(from io.Reader) *inbox {
	in := &inbox{from: from, memory: make([]byte, receiveBytes+recordHeader+frame.Max)}
	var below net.Conn
	if secure, ok := from.(*tls.Conn); ok {
		below = secure.NetConn()
	}
	if s, ok := below.(*socket); ok {
		in.ahead = &readAhead{buffer: bufio.NewReaderSize(s.reader, receiveBytes)}
		s.reader = in.ahead
	}
	return in
}

// next waits for a record, and returns it with those behind it that have arrived, too. They are valid until the next
// call. An error comes only after all records before it.
func (in *inbox) next() ([]record, error) {
	for _, r := range in.lent {
		buffer.Poison(r.payload)
	}
	in.lent = in.lent[:0]
	err := in.take(in.await)
	for more := err == nil; more && len(in.lent) < receiveBatch; {
		more = in.take(in.gather) == nil
	}
	return in.lent, err
}

// take appends a record to lent. After an error, it has consumed nothing.
func (in *inbox) take(fill func(n int) error) error {
	if err := fill(recordHeader); err != nil {
		return err
	}
	rec, length, err := decodeHeader([recordHeader]byte(in.unread))
	if err != nil {
		return err
	}
	end := recordHeader + length
	if err := fill(end); err != nil {
		return err
	}
	rec.payload, in.unread = in.unread[recordHeader:end:end], in.unread[end:]
	in.lent = append(in.lent, rec)
	return nil
}

// await waits until there are n unread bytes.
//
// Preconditions: nothing is lent.
func (in *inbox) await(n int) error {
	if len(in.unread) >= n {
		return nil
	}
	if cap(in.unread) != len(in.memory) {
		in.unread = in.memory[:copy(in.memory, in.unread)]
	}
	err := in.read(n)
	if errors.Is(err, io.EOF) && len(in.unread) > 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("read record: %w", err)
	}
	return nil
}

// gather is await without a system call, and leaves all bytes in their place.
func (in *inbox) gather(n int) error {
	if len(in.unread) >= n {
		return nil
	}
	if in.ahead == nil || cap(in.unread) < n {
		return io.ErrShortBuffer
	}
	in.ahead.onlyBuffered = true
	defer func() { in.ahead.onlyBuffered = false }()
	return in.read(n) // TLS repeats any other error than the timeout
}

func (in *inbox) read(n int) error {
	have := len(in.unread)
	got, err := io.ReadAtLeast(in.from, in.unread[have:cap(in.unread)], n-have)
	in.unread = in.unread[:have+got]
	return err
}
