// Package nbd speaks the NBD (network block device) protocol. Client flushes, reads and trims the
// exports of QEMU's server, and asks which parts of them have a property, such as having been written
// to. Server offers disks to QEMU and other programs.
//
// Protocol: https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md
package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync/atomic"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
)

// ErrProtocol: the server has violated the protocol, or lacks a feature that we need.
var ErrProtocol = errors.New("not a usable NBD server")

const (
	commandRead        = 0
	commandFlush       = 3
	commandBlockStatus = 7

	flagDF = 1 << 2 // don't fragment

	// farewellTime bounds the write of the last request, for which an idle socket has room.
	farewellTime = 100 * time.Millisecond

	// readBytes is how much one request reads at most, at a multiple of that. QEMU 7.0 to 7.2 reads
	// a snapshot wrongly if the guest has overwritten the first of the clusters in a request, but
	// not all of them (hbitmap_status in util/hbitmap.c, fixed in 8.0). This is the cluster size.
	readBytes = 64 << 10

	// maxRequests is the number of reads in flight. QEMU works on so many requests of a connection
	// at a time (MAX_NBD_REQUESTS in nbd/server.c).
	maxRequests = 16

	// maxStatus is the part of an export about which one request asks. The length of a request has
	// 32 bits.
	maxStatus = 1 << 31

	// maxExtents limits the memory for the answer about an export, to 256 MiB. It suffices for a
	// disk of 2 TiB of which every other cluster of 64 KiB was written to.
	maxExtents = 1 << 24
)

// Client is a connection to one export.
//
// Concurrency: one call at a time, except for Close, which ends the others. After an error, the
// connection is unusable unless the method says otherwise.
type Client struct {
	conn    net.Conn
	in      *bufio.Reader // from conn
	size    int64
	context uint32 // the server's number for the metadata context
	cookie  uint64 // of the last request

	readFlags uint16      // flagDF if the server knows it
	idle      atomic.Bool // the server has answered all requests
}

// New completes the handshake with the server on conn and selects an export. metadata is the name
// of the metadata context for Where; it may be empty. New takes ownership of conn, and closes it on
// error.
func New(ctx context.Context, conn net.Conn, export, metadata string) (*Client, error) {
	c := &Client{conn: conn, in: bufio.NewReader(conn)}
	if err := wait.ForIO(ctx, conn.SetDeadline, func() error { return c.greet(export, metadata) }); err != nil {
		return nil, errors.Join(fmt.Errorf("connect to NBD export %s: %w", export, err), conn.Close())
	}
	c.idle.Store(true)
	return c, nil
}

// Close ends the connection. It tells the server first, unless a request is in flight.
func (c *Client) Close() error {
	if c.idle.Swap(false) && c.conn.SetDeadline(time.Now().Add(farewellTime)) == nil {
		_, _ = c.conn.Write(encodeRequest(nil, commandDisconnect, 0, 0, 0, 0)) // the server may have gone
	}
	return c.conn.Close()
}

// Size returns the size of the export in bytes.
func (c *Client) Size() int64 { return c.size }

// Flush makes the server flush the disk. If the flush itself fails, the error wraps a
// unix.Errno, and the connection stays usable.
func (c *Client) Flush(ctx context.Context) error {
	return c.exchange(ctx, func() error { return c.request(commandFlush, 0, 0, noData) })
}

// Trim tells the server that a part of the export is no longer needed. Errors are as for Flush.
func (c *Client) Trim(ctx context.Context, off int64, length uint32) error {
	return c.exchange(ctx, func() error { return c.request(commandTrim, off, length, noData) })
}

// WriteAt writes p, of at most 32 MiB, to the export. Errors are as for Flush.
func (c *Client) WriteAt(ctx context.Context, p []byte, off int64) error {
	return c.exchange(ctx, func() error {
		if _, err := c.conn.Write(append(c.appendRequest(nil, commandWrite, 0, off, uint32(len(p))), p...)); err != nil {
			return err
		}
		return c.reply(noData)
	})
}

// exchange runs requests and their replies until ctx ends. The end of the connection is
// io.ErrUnexpectedEOF, so that nobody takes it for the end of the export.
func (c *Client) exchange(ctx context.Context, requests func() error) error {
	c.idle.Store(false)
	err := wait.ForIO(ctx, c.conn.SetDeadline, requests)
	c.idle.Store(err == nil)
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// noData refuses data in the answer to a request that returns none.
func noData(r chunk) error {
	return fmt.Errorf("%w: unknown chunk %d of %d bytes in an answer without data", ErrProtocol, r.kind, r.size)
}

// request sends a request and reads the reply. It calls data for each chunk that has data, which
// must read it. If the server reports an error, request returns a unix.Errno.
func (c *Client) request(command uint16, off int64, length uint32, data func(chunk) error) error {
	if _, err := c.conn.Write(c.appendRequest(nil, command, 0, off, length)); err != nil {
		return err
	}
	return c.reply(data)
}

// reply reads the reply to the last request, as request says.
func (c *Client) reply(data func(chunk) error) error {
	var failure error
	for {
		r, err := c.next()
		if err == nil && r.cookie != c.cookie {
			err = fmt.Errorf("%w: a reply to request %d, want %d", ErrProtocol, r.cookie, c.cookie)
		}
		if err == nil && r.size > 0 {
			err = data(r)
		}
		if err != nil {
			return err
		}
		if r.failure != nil {
			failure = r.failure
		}
		if r.last {
			return failure
		}
	}
}

// ReadAt reads the export like an io.ReaderAt. If the server cannot read it, the error wraps a
// unix.Errno, and the connection stays usable.
func (c *Client) ReadAt(ctx context.Context, p []byte, off int64) (n int, err error) {
	if off < 0 || off >= c.size {
		return 0, io.EOF
	}
	short := int64(len(p)) > c.size-off
	if short {
		p = p[:c.size-off]
	}
	if err := c.exchange(ctx, func() error { return c.read(p, off) }); err != nil {
		return 0, err
	}
	if short {
		return len(p), io.EOF
	}
	return len(p), nil
}

// read reads p with several requests at a time. After an error of the server, it sends no more, but
// still reads all replies.
func (c *Client) read(p []byte, off int64) (failure error) {
	var pieces [maxRequests]piece
	for flying := 0; ; {
		var out []byte
		for i := range pieces {
			if pieces[i].cookie != 0 || len(p) == 0 || failure != nil {
				continue
			}
			n := min(len(p), int(readBytes-off%readBytes))
			// Asked for one piece, QEMU does not check the export for holes first. It would close the
			// connection if it could not read after that.
			out = c.appendRequest(out, commandRead, c.readFlags, off, uint32(n))
			pieces[i] = piece{cookie: c.cookie, p: p[:n], off: off}
			p, off = p[n:], off+int64(n)
			flying++
		}
		if flying == 0 {
			return failure
		}
		if len(out) > 0 {
			if _, err := c.conn.Write(out); err != nil {
				return err
			}
		}
		r, err := c.next()
		if err != nil {
			return err
		}
		i := 0
		for i < len(pieces) && (r.cookie == 0 || pieces[i].cookie != r.cookie) {
			i++
		}
		if i == len(pieces) {
			return fmt.Errorf("%w: a reply to request %d, which is not in flight", ErrProtocol, r.cookie)
		}
		if err := c.readData(r, &pieces[i]); err != nil {
			return err
		}
		if r.failure != nil {
			failure = r.failure
		}
		if r.last {
			if failure == nil && pieces[i].filled.Bytes() != int64(len(pieces[i].p)) {
				return fmt.Errorf("%w: it has not sent all data at %d", ErrProtocol, pieces[i].off)
			}
			pieces[i].cookie = 0
			flying--
		}
	}
}

// piece is the part of a read that one request asks for.
type piece struct {
	cookie uint64 // 0: none
	p      []byte
	off    int64
	filled extent.Set // the parts of p that have arrived
}

// readData reads the content of a chunk into its piece. A server may split its answer into data and holes.
func (c *Client) readData(r chunk, into *piece) error {
	var head [12]byte // offset, and the length of a hole
	known := head[:8]
	switch {
	case r.size == 0:
		return nil
	case r.kind == chunkHole && int(r.size) == len(head):
		known = head[:]
	case r.kind != chunkData || r.size <= 8:
		return fmt.Errorf("%w: unknown chunk %d of %d bytes in the answer to a read", ErrProtocol, r.kind, r.size)
	}
	if _, err := io.ReadFull(c.in, known); err != nil {
		return err
	}
	at, n := binary.BigEndian.Uint64(head[:])-uint64(into.off), uint64(r.size-8)
	if r.kind == chunkHole {
		n = uint64(binary.BigEndian.Uint32(head[8:]))
	}
	if room := uint64(len(into.p)); at > room || n > room-at {
		return fmt.Errorf("%w: it has sent data outside of the %d bytes at %d", ErrProtocol, room, into.off)
	}
	into.filled.Add(extent.Extent{Off: int64(at), Len: int64(n)})
	if r.kind == chunkHole {
		clear(into.p[at:][:n])
		return nil
	}
	_, err := io.ReadFull(c.in, into.p[at:][:n])
	return err
}

// Where returns the parts of the export for which is returns true. It receives the server's flags
// in the metadata context that was passed to New.
func (c *Client) Where(ctx context.Context, is func(flags uint32) bool) (where extent.Set, err error) {
	err = c.exchange(ctx, func() error {
		for off := int64(0); off < c.size; {
			asked := min(c.size-off, maxStatus)
			begun := off
			err := c.request(commandBlockStatus, off, uint32(asked), func(r chunk) error {
				return c.statusChunk(r, func(length, flags uint32) {
					e := extent.Extent{Off: off, Len: min(int64(length), c.size-off)}
					off = e.End()
					if is(flags) {
						where.Add(e)
					}
				})
			})
			if err != nil {
				return err
			}
			if off == begun || where.Count() > maxExtents {
				return fmt.Errorf("%w: impossible extents from %d to %d", ErrProtocol, begun, off)
			}
		}
		return nil
	})
	return where, err
}

// statusChunk reads one chunk of the answer to a question about extents.
func (c *Client) statusChunk(r chunk, each func(length, flags uint32)) error {
	const entry = 8
	if r.kind != chunkStatus || r.size > maxAnswer || r.size < 4+entry || (r.size-4)%entry != 0 {
		return fmt.Errorf("%w: unknown chunk %d of %d bytes in the answer about extents", ErrProtocol, r.kind, r.size)
	}
	b := make([]byte, r.size)
	if _, err := io.ReadFull(c.in, b); err != nil {
		return err
	}
	be := binary.BigEndian
	if be.Uint32(b) != c.context {
		return fmt.Errorf("%w: it answered for metadata context %d, want %d", ErrProtocol, be.Uint32(b), c.context)
	}
	for b = b[4:]; len(b) > 0; b = b[entry:] {
		each(be.Uint32(b), be.Uint32(b[4:]))
	}
	return nil
}

// setSize checks and sets the size of the export.
func (c *Client) setSize(size uint64) error {
	if size > math.MaxInt64-maxStatus {
		return fmt.Errorf("%w: impossible size of %d bytes", ErrProtocol, size)
	}
	c.size = int64(size)
	return nil
}
