package dataplane

import (
	"bufio"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fencer"
)

// The format of the state that a data plane passes to its successor. All integers are little-endian.
// The checksum covers the body. That is a state in the encoding of package gob, but without the bytes
// of its frames, which gob would copy several times. They follow in the order of
// fabric.State.FrameData, each after its length as a u32.
//
//	0       8         12       16      24        24+n
//	+-------+---------+--------+-------+---------+
//	| magic | version | CRC-32 | n     | body    |
//	| 8 B   | u32     | u32    | u64   | n bytes |
//	+-------+---------+--------+-------+---------+
const (
	stateMagic  = "FERMPLAN"
	stateHeader = 24
	// stateVersion must change whenever a build would misunderstand the state of an older or a
	// newer one. gob ignores fields that only one side has, so a new counter needs no new version,
	// but a renamed field does.
	stateVersion = 1
	// maxState bounds the body. A process whose frames take more than half of it refuses a
	// handover.
	maxState = 2 * fabric.DefaultTotalBytes
	// stateBuffer is the number of bytes that one system call moves.
	stateBuffer = 256 << 10
)

// state is everything that a data plane passes to its successor, except for the socket on which it
// serves agents, which stays at listenerFD.
type state struct {
	Incarnation string
	Inode       uint64 // see Server.inode
	Settings    Settings
	Links       int // descriptor of the listener for links
	Guests      []guestState
	Orders      []fencer.Order
	Fabric      fabric.State
}

// guestState is a process with its guestKey.
type guestState struct {
	Cluster, Guest string
	PIDFD          int
	Output         []string
	OutputBytes    int64
}

func writeState(w io.WriterAt, s *state) error {
	body, sum := io.NewOffsetWriter(w, stateHeader), crc32.NewIEEE()
	if err := writeBody(bufio.NewWriterSize(io.MultiWriter(body, sum), stateBuffer), s); err != nil {
		return err
	}
	n, err := body.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	if n > maxState {
		return fmt.Errorf("state of %d bytes, limit %d", n, maxState)
	}
	h := binary.LittleEndian.AppendUint32([]byte(stateMagic), stateVersion)
	h = binary.LittleEndian.AppendUint32(h, sum.Sum32())
	_, err = w.WriteAt(binary.LittleEndian.AppendUint64(h, uint64(n)), 0)
	return err
}

func readState(r io.ReaderAt) (*state, error) {
	var h [stateHeader]byte
	if _, err := r.ReadAt(h[:], 0); err != nil {
		return nil, err
	}
	version, n := binary.LittleEndian.Uint32(h[8:]), binary.LittleEndian.Uint64(h[16:])
	switch {
	case string(h[:8]) != stateMagic:
		return nil, fmt.Errorf("magic %q: %w", h[:8], fabric.ErrMalformed)
	case version != stateVersion:
		return nil, fmt.Errorf("version %d, want %d: %w", version, stateVersion, fabric.ErrMalformed)
	case n > maxState:
		return nil, fmt.Errorf("%d bytes, limit %d: %w", n, maxState, fabric.ErrMalformed)
	}
	sum := crc32.NewIEEE()
	if _, err := io.CopyN(sum, io.NewSectionReader(r, stateHeader, int64(n)), int64(n)); err != nil {
		return nil, err
	}
	if sum.Sum32() != binary.LittleEndian.Uint32(h[12:]) {
		return nil, fmt.Errorf("checksum does not match: %w", fabric.ErrMalformed)
	}
	return readBody(bufio.NewReaderSize(io.NewSectionReader(r, stateHeader, int64(n)), stateBuffer))
}

// writeBody changes s only until it returns.
func writeBody(w *bufio.Writer, s *state) error {
	places := s.Fabric.FrameData()
	frames := make([][]byte, len(places))
	for i, place := range places {
		frames[i], *place = *place, nil
	}
	err := gob.NewEncoder(w).Encode(s)
	for i, data := range frames {
		*places[i] = data
		// Flush returns the errors of these writes.
		_, _ = w.Write(binary.LittleEndian.AppendUint32(w.AvailableBuffer(), uint32(len(data))))
		_, _ = w.Write(data)
	}
	return errors.Join(err, w.Flush())
}

func readBody(r *bufio.Reader) (*state, error) {
	var s state
	if err := gob.NewDecoder(r).Decode(&s); err != nil {
		return nil, err
	}
	var n uint32
	for _, place := range s.Fabric.FrameData() {
		if err := binary.Read(r, binary.LittleEndian, &n); err != nil {
			return nil, err
		}
		if n > frame.Max {
			return nil, fmt.Errorf("frame of %d bytes, limit %d: %w", n, frame.Max, fabric.ErrMalformed)
		}
		*place = make([]byte, n)
		if _, err := io.ReadFull(r, *place); err != nil {
			return nil, err
		}
	}
	return &s, nil
}
