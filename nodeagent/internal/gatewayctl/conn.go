package gatewayctl

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"syscall"
)

const (
	// A frame is the length of its data (4 bytes, little-endian), and the data. An empty one is the last.
	headerBytes = 4
	// maxFrame keeps the length within the header. A reader needs no memory for a frame, and so no limit.
	maxFrame = 1 << 30
)

// Conn carries a TCP connection over a Unix socket, which has no reset of its own. A direction ends in the ordinary way
// only by CloseWrite. If the socket closes before that, even because its process has died, the other side reads what
// was written, and then syscall.ECONNRESET.
//
// Concurrency: one goroutine may read while another writes. After a failed write, nothing more may be written.
type Conn struct {
	net.Conn

	// Only Read uses these.
	header [headerBytes]byte
	filled int    // bytes of header
	left   uint32 // of the present frame's data
	ended  bool
}

// NewConn takes over a socket on which a framed dial has succeeded.
func NewConn(socket net.Conn) *Conn { return &Conn{Conn: socket} }

// Read returns io.EOF only if the other side has called CloseWrite.
func (c *Conn) Read(p []byte) (int, error) {
	for !c.ended {
		n, err := c.Conn.Read(p)
		if n = c.unframe(p[:n]); n > 0 || len(p) == 0 {
			return n, nil
		}
		if errors.Is(err, io.EOF) {
			return 0, syscall.ECONNRESET
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, io.EOF
}

// unframe moves the data in p to its beginning, and returns their length. So one read takes any number of frames.
func (c *Conn) unframe(p []byte) (kept int) {
	for rest := p; len(rest) > 0 && !c.ended; {
		if c.left > 0 {
			n := copy(p[kept:], rest[:min(len(rest), int(c.left))])
			kept, rest, c.left = kept+n, rest[n:], c.left-uint32(n)
			continue
		}
		n := copy(c.header[c.filled:], rest)
		if rest, c.filled = rest[n:], c.filled+n; c.filled == headerBytes {
			c.filled, c.left = 0, binary.LittleEndian.Uint32(c.header[:])
			c.ended = c.left == 0
		}
	}
	return kept
}

// Write writes all of p, or fails.
func (c *Conn) Write(p []byte) (n int, err error) {
	for data := range slices.Chunk(p, maxFrame) {
		frame := net.Buffers{binary.LittleEndian.AppendUint32(nil, uint32(len(data))), data}
		written, err := frame.WriteTo(c.Conn)
		if n += max(int(written)-headerBytes, 0); err != nil {
			return n, err
		}
	}
	return n, nil
}

// CloseWrite ends the output in the ordinary way. It counts as writing.
func (c *Conn) CloseWrite() error {
	_, err := c.Conn.Write(make([]byte, headerBytes))
	return err
}

// Wait follows the io.EOF of Read. It returns an error when the other side has closed its socket, and so takes no more.
func (c *Conn) Wait() error {
	_, _ = c.Conn.Read(make([]byte, 1)) // nothing follows the last frame
	return syscall.ECONNRESET
}

// Flush returns at once, because writes go straight into the queue of the other side.
func (c *Conn) Flush(context.Context) {}
