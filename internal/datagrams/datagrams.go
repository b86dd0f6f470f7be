// Package datagrams carries UDP datagrams in a stream of bytes. Each follows its length (2 bytes, big-endian), as in
// RFC 4571.
package datagrams

import (
	"encoding/binary"
	"io"
	"math"
	"syscall"
)

// MaxBytes is more than a datagram has.
const MaxBytes = math.MaxUint16

// Stream reads and writes one datagram in each call.
type Stream struct{ Bytes io.ReadWriter }

// Read needs room for the whole datagram. After an error, nothing more can be read.
func (s Stream) Read(p []byte) (int, error) {
	var length uint16
	if err := binary.Read(s.Bytes, binary.BigEndian, &length); err != nil {
		return 0, err
	}
	if int(length) > len(p) {
		return 0, io.ErrShortBuffer
	}
	return io.ReadFull(s.Bytes, p[:length])
}

// Write sends p, which may be empty.
func (s Stream) Write(p []byte) (int, error) {
	if len(p) > MaxBytes {
		return 0, syscall.EMSGSIZE
	}
	if _, err := s.Bytes.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(p))), p...)); err != nil {
		return 0, err
	}
	return len(p), nil
}
