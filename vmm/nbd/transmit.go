package nbd

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

const (
	commandWrite      = 1
	commandDisconnect = 2
	commandTrim       = 4

	flagOneExtent = 1 << 3

	chunkError = chunkIsError | 1

	stateZeroHole = 1<<0 | 1<<1 // in allocationContext

	// maxPayload is the size of the largest read or write, which clients assume unless they ask. It
	// also bounds the memory for all requests of a connection.
	maxPayload = 32 << 20

	// requestBytes is the least memory that a request counts as. So a connection has at most 32
	// requests in progress. That is more than QEMU sends, so the server still notices when QEMU leaves.
	requestBytes = 1 << 20
)

// request is a request that the server has received.
type request struct {
	extent.Extent
	flags, command uint16
	cookie         uint64
	payload        []byte // of a write
}

// transmit carries out the client's requests, several at a time, until the connection ends.
func (c *session) transmit(ctx context.Context) error {
	var requests sync.WaitGroup
	defer requests.Wait()
	defer c.end()
	memory := semaphore.NewWeighted(maxPayload)
	for {
		r, err := c.receive()
		if err != nil {
			return err
		}
		if r.command == commandDisconnect {
			requests.Wait()
			return nil
		}
		cost := int64(requestBytes)
		if r.command == commandRead || r.command == commandWrite {
			cost = min(max(cost, r.Len), maxPayload)
		}
		if err := memory.Acquire(ctx, cost); err != nil {
			return err
		}
		if r.command == commandWrite {
			r.payload = make([]byte, r.Len)
			if _, err := io.ReadFull(c.in, r.payload); err != nil {
				return err
			}
		}
		end := c.server.track()
		requests.Go(func() {
			defer end()
			defer memory.Release(cost)
			c.serve(ctx, r)
		})
	}
}

// receive reads a request, without its payload.
func (c *session) receive() (request, error) {
	var head [28]byte
	if _, err := io.ReadFull(c.in, head[:]); err != nil {
		return request{}, err
	}
	be := binary.BigEndian
	r := request{
		flags: be.Uint16(head[4:]), command: be.Uint16(head[6:]), cookie: be.Uint64(head[8:]),
		Extent: extent.Extent{Off: int64(be.Uint64(head[16:])), Len: int64(be.Uint32(head[24:]))},
	}
	if be.Uint32(head[:]) != magicRequest || r.command == commandWrite && r.Len > maxPayload {
		return r, fmt.Errorf("NBD client sent the invalid request %x", head)
	}
	return r, nil
}

// serve carries out a request and replies to it.
func (c *session) serve(ctx context.Context, r request) {
	if refusal := c.check(r); refusal != 0 {
		c.reply(r, nil, refusal)
		return
	}
	switch data, err := c.execute(ctx, r); {
	case ctx.Err() != nil: // the disk has not failed
	case err == nil:
		c.reply(r, data, 0)
	default:
		c.server.report(fmt.Errorf("bytes %s of NBD export %s: %w", r.Extent, c.export.Name, err))
		failure := unix.EIO
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			failure = unix.ENOSPC
		}
		c.reply(r, nil, failure)
	}
}

// check returns the error for a request that is not allowed, or 0.
func (c *session) check(r request) unix.Errno {
	inside := r.Valid() && r.End() <= c.export.Size
	valid := inside && !r.Empty() && r.flags&^(flagDF|flagOneExtent) == 0
	switch r.command {
	case commandFlush:
		valid = true
	case commandRead:
		valid = valid && r.Len <= maxPayload
	case commandBlockStatus:
		valid = valid && c.mapped == c.export
	case commandWrite, commandTrim:
		if c.export.Writer == nil {
			return unix.EPERM
		}
		if r.command == commandWrite && !inside {
			return unix.ENOSPC
		}
	default:
		valid = false
	}
	if !valid {
		return unix.EINVAL
	}
	return 0
}

// execute carries out a request that has passed check, and returns the data for the reply.
func (c *session) execute(ctx context.Context, r request) (data []byte, err error) {
	switch e := c.export; r.command {
	case commandRead:
		data = make([]byte, r.Len)
		if n, err := e.Reader.ReadAt(ctx, data, r.Off); n < len(data) || err != nil && err != io.EOF {
			return nil, cmp.Or(err, io.ErrUnexpectedEOF)
		}
	case commandBlockStatus:
		data = e.allocation(r)
	case commandWrite:
		_, err = e.Writer.WriteAt(ctx, r.payload, r.Off)
	case commandTrim:
		err = e.Writer.Discard(ctx, r.Extent)
	case commandFlush:
		if e.Writer != nil {
			err = e.Writer.Flush(ctx)
		}
	}
	return data, err
}

// allocation describes the data and the holes from the start of a request. It may end early.
func (e *Export) allocation(r request) []byte {
	be := binary.BigEndian
	data := extent.Of(r.Extent)
	if e.Data != nil {
		data = e.Data.Within(r.Extent)
	}
	limit := maxAnswer
	if r.flags&flagOneExtent != 0 {
		limit = 4 + 8
	}
	out, at := be.AppendUint32(nil, allocationID), r.Off
	upTo := func(end int64, state uint32) {
		if end > at && len(out) < limit {
			out, at = be.AppendUint32(be.AppendUint32(out, uint32(end-at)), state), end
		}
	}
	for d := range data.All() {
		upTo(d.Off, stateZeroHole)
		upTo(d.End(), 0)
	}
	upTo(r.End(), stateZeroHole)
	return out
}

// reply sends the reply to a request, in one piece. It ends the connection if it cannot.
func (c *session) reply(r request, data []byte, failure unix.Errno) {
	be := binary.BigEndian
	chunk := func(kind uint16, start []byte) []byte {
		b := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, magicChunk), flagDone), kind)
		return append(be.AppendUint32(be.AppendUint64(b, r.cookie), uint32(len(start)+len(data))), start...)
	}
	var head []byte
	switch {
	case !c.structured || r.command != commandRead && r.command != commandBlockStatus:
		head = be.AppendUint64(be.AppendUint32(be.AppendUint32(nil, magicSimple), uint32(failure)), r.cookie)
	case failure != 0:
		head = chunk(chunkError, be.AppendUint16(be.AppendUint32(nil, uint32(failure)), 0)) // no message
	case r.command == commandRead:
		head = chunk(chunkData, be.AppendUint64(nil, uint64(r.Off)))
	default:
		head = chunk(chunkStatus, nil)
	}
	out := net.Buffers{head}
	if len(data) > 0 {
		out = append(out, data)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	if _, err := out.WriteTo(c.conn); err != nil {
		c.end()
	}
}
