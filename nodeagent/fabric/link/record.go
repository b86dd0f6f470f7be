package link

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"fermata/nodeagent/fabric/frame"
)

// The format of records. A connection carries frames and markers in one direction. In the other
// direction, the peer sends acknowledgements and the list of flows to hold back, which are
// records too. All integers are little-endian.
//
//	0       1      2       4        8          16        24        32
//	+-------+------+-------+--------+----------+---------+---------+---------+
//	|version| type | zero  | length | sequence | epoch   | network | payload |
//	| u8    | u8   | u16   | u32    | u64      | u64     | u64     | length B|
//	+-------+------+-------+--------+----------+---------+---------+---------+
//
//	type    length               sequence           epoch           network
//	frame   frame.Min..frame.Max   1 + predecessor's  sender's        NetworkID
//	marker  0                    1 + predecessor's  that it opens   0
//	ack     0                    of the last        0               0
//	                             record processed
//	hold    14 a flow            0                  0               0
//	signed  that of a frame + 6  as in a frame
//	count   8: frames, u64       1 + predecessor's  of the cut      NetworkID
//	ready   0                    1 + predecessor's  of the cut      0
//
// A signed record is a frame whose source address is not that of its sender's card, which follows
// it. A peer whose welcome does not ask for them gets a plain frame.
//
// Sequence numbers belong to a link, not to a connection; see Hello. The payload of a hold lists
// all flows that the sender must hold back from now on, each as a NetworkID and an address. The
// broadcast address stands for all frames that the sender floods.
const (
	recordVersion = 2
	recordHeader  = 32
)

type recordType uint8

const (
	recordFrame  recordType = 1
	recordMarker recordType = 2
	recordAck    recordType = 3
	// recordHold asks the sender to hold back the frames for some addresses, because their
	// guests take them more slowly than they arrive.
	recordHold   recordType = 4
	recordSigned recordType = 5
	recordCount  recordType = 6 // see Flusher
	recordReady  recordType = 7
)

func (t recordType) String() string {
	switch t {
	case recordFrame:
		return "frame"
	case recordMarker:
		return "marker"
	case recordAck:
		return "ack"
	case recordHold:
		return "hold"
	case recordSigned:
		return "signed frame"
	case recordCount:
		return "count"
	case recordReady:
		return "ready"
	default:
		return fmt.Sprintf("type %d", uint8(t))
	}
}

// NetworkID returns the number that identifies a network in records. It is a hash, so that all
// nodes use the same number without coordination. The fabric refuses networks of a cluster whose
// numbers collide.
func NetworkID(cluster, network string) uint64 {
	sum := sha256.Sum256([]byte(cluster + "\x00" + network))
	return binary.LittleEndian.Uint64(sum[:8])
}

type record struct {
	kind     recordType
	sequence uint64
	epoch    uint64
	network  uint64
	payload  []byte
}

// signatureLen is the length of the card's address in a signed record.
const signatureLen = len(frame.MAC{})

func (t recordType) isFrame() bool { return t == recordFrame || t == recordSigned }

// frame decodes a record whose kind is a frame.
func (r record) frame() frame.Frame {
	if end := len(r.payload) - signatureLen; r.kind == recordSigned {
		return frame.Frame{Data: r.payload[:end:end], Epoch: r.epoch, Sender: frame.MAC(r.payload[end:])}
	}
	return frame.Frame{Data: r.payload, Epoch: r.epoch, Sender: frame.Source(r.payload)}
}

// Cost returns the memory that the record occupies in a queue, in bytes.
func (r record) Cost() int { return frame.Cost(r.payload) }

const (
	flowLen = 14
	// maxHeld bounds the flows that a peer holds back at a time. If more guests are slow, their
	// frames may hold up the whole link.
	maxHeld = 1024
)

func holdRecord(flows map[frame.Flow]int) record {
	b := make([]byte, 0, flowLen*min(len(flows), maxHeld))
	for f := range flows {
		if len(b) == flowLen*maxHeld {
			break
		}
		b = binary.LittleEndian.AppendUint64(b, f.Network)
		b = append(b, f.To[:]...)
	}
	return record{kind: recordHold, payload: b}
}

// flows decodes the payload of a hold.
func (r record) flows() map[frame.Flow]bool {
	flows := make(map[frame.Flow]bool, len(r.payload)/flowLen)
	for b := r.payload; len(b) > 0; b = b[flowLen:] {
		flows[frame.Flow{Network: binary.LittleEndian.Uint64(b), To: frame.MAC(b[8:flowLen])}] = true
	}
	return flows
}

// header encodes everything but the payload.
func (r record) header() [recordHeader]byte {
	var h [recordHeader]byte
	h[0] = recordVersion
	h[1] = byte(r.kind)
	binary.LittleEndian.PutUint32(h[4:], uint32(len(r.payload)))
	binary.LittleEndian.PutUint64(h[8:], r.sequence)
	binary.LittleEndian.PutUint64(h[16:], r.epoch)
	binary.LittleEndian.PutUint64(h[24:], r.network)
	return h
}

func writeRecord(w io.Writer, r record) error {
	h := r.header()
	if _, err := w.Write(h[:]); err != nil {
		return fmt.Errorf("write %s: %w", r.kind, err)
	}
	if len(r.payload) == 0 {
		return nil
	}
	if _, err := w.Write(r.payload); err != nil {
		return fmt.Errorf("write %s: %w", r.kind, err)
	}
	return nil
}

// readRecord reads one record. It allocates at most frame.Max bytes, and only after it has
// checked the header. io.EOF means that the connection ended before the record.
func readRecord(r io.Reader) (record, error) {
	var h [recordHeader]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		if errors.Is(err, io.EOF) {
			return record{}, err
		}
		return record{}, fmt.Errorf("read record header: %w", err)
	}
	rec, length, err := decodeHeader(h)
	if err != nil {
		return record{}, err
	}
	if length == 0 {
		return rec, nil
	}
	rec.payload = make([]byte, length)
	if _, err := io.ReadFull(r, rec.payload); err != nil {
		return record{}, fmt.Errorf("read %s: %w", rec.kind, err)
	}
	return rec, nil
}

func decodeHeader(h [recordHeader]byte) (record, int, error) {
	rec := record{
		kind:     recordType(h[1]),
		sequence: binary.LittleEndian.Uint64(h[8:]),
		epoch:    binary.LittleEndian.Uint64(h[16:]),
		network:  binary.LittleEndian.Uint64(h[24:]),
	}
	length := binary.LittleEndian.Uint32(h[4:])
	if h[0] != recordVersion {
		return record{}, 0, fmt.Errorf("record version %d, want %d: %w", h[0], recordVersion, frame.ErrMalformed)
	}
	if h[2] != 0 || h[3] != 0 {
		return record{}, 0, fmt.Errorf("record with reserved bytes set: %w", frame.ErrMalformed)
	}
	switch rec.kind {
	case recordFrame:
		if length < frame.Min || length > frame.Max {
			return record{}, 0, fmt.Errorf("frame of %d bytes, want %d to %d: %w", length, frame.Min, frame.Max, frame.ErrMalformed)
		}
	case recordSigned:
		if n := int(length) - signatureLen; n < frame.Min || n > frame.Max {
			return record{}, 0, fmt.Errorf("signed frame of %d bytes: %w", length, frame.ErrMalformed)
		}
	case recordCount:
		if length != countLen {
			return record{}, 0, fmt.Errorf("count of %d bytes: %w", length, frame.ErrMalformed)
		}
	case recordMarker, recordAck, recordReady:
		if length != 0 || rec.network != 0 {
			return record{}, 0, fmt.Errorf("%s with a payload or a network: %w", rec.kind, frame.ErrMalformed)
		}
	case recordHold:
		if length%flowLen != 0 || length > flowLen*maxHeld || rec.sequence != 0 || rec.epoch != 0 || rec.network != 0 {
			return record{}, 0, fmt.Errorf("hold of %d bytes, or with a sequence, an epoch or a network: %w", length, frame.ErrMalformed)
		}
	default:
		return record{}, 0, fmt.Errorf("record of unknown %s: %w", rec.kind, frame.ErrMalformed)
	}
	return rec, int(length), nil
}
