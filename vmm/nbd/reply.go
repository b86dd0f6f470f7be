package nbd

import (
	"encoding/binary"
	"fmt"
	"io"

	"golang.org/x/sys/unix"
)

const (
	magicRequest = 0x25609513
	magicSimple  = 0x67446698 // simple reply
	magicChunk   = 0x668e33ef // one chunk of a structured reply

	flagDone = 1 << 0 // last chunk

	chunkData    = 1
	chunkHole    = 2
	chunkStatus  = 5
	chunkIsError = 1 << 15
)

// appendRequest appends a request to b. Its cookie is the number of requests so far.
func (c *Client) appendRequest(b []byte, command, flags uint16, off int64, length uint32) []byte {
	c.cookie++
	return encodeRequest(b, command, flags, c.cookie, off, length)
}

func encodeRequest(b []byte, command, flags uint16, cookie uint64, off int64, length uint32) []byte {
	be := binary.BigEndian
	b = be.AppendUint32(b, magicRequest)
	b = be.AppendUint16(b, flags)
	b = be.AppendUint16(b, command)
	b = be.AppendUint64(b, cookie)
	b = be.AppendUint64(b, uint64(off))
	return be.AppendUint32(b, length)
}

// chunk is one chunk of the reply to a request.
type chunk struct {
	cookie  uint64
	last    bool
	kind    uint16
	size    uint32 // length of the data that follows; 0 after an error
	failure error  // unix.Errno if the server reports an error
}

// next reads the next chunk, without its data. The caller reads the data from c.in.
func (c *Client) next() (chunk, error) {
	be := binary.BigEndian
	var head [20]byte
	if _, err := io.ReadFull(c.in, head[:16]); err != nil {
		return chunk{}, err
	}
	cookie := be.Uint64(head[8:])
	switch be.Uint32(head[:]) {
	case magicSimple:
		return chunk{cookie: cookie, last: true, failure: errno(be.Uint32(head[4:]))}, nil
	case magicChunk:
	default:
		return chunk{}, fmt.Errorf("%w: unknown reply %x", ErrProtocol, head[:16])
	}
	if _, err := io.ReadFull(c.in, head[16:]); err != nil {
		return chunk{}, err
	}
	r := chunk{cookie: cookie, last: be.Uint16(head[4:])&flagDone != 0, kind: be.Uint16(head[6:]), size: be.Uint32(head[16:])}
	if r.kind&chunkIsError == 0 {
		return r, nil
	}
	if r.size < 6 || r.size > maxAnswer {
		return chunk{}, fmt.Errorf("%w: an error of %d bytes", ErrProtocol, r.size)
	}
	b := make([]byte, r.size)
	if _, err := io.ReadFull(c.in, b); err != nil {
		return chunk{}, err
	}
	if r.size, r.failure = 0, errno(be.Uint32(b)); r.failure == nil {
		return chunk{}, fmt.Errorf("%w: an error without a number", ErrProtocol)
	}
	return r, nil
}

// errno returns the error with a number from the protocol, which are Linux's.
func errno(n uint32) error {
	if n == 0 {
		return nil
	}
	return unix.Errno(n)
}
