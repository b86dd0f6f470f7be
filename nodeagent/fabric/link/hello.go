package link

import (
	"encoding/binary"
	"fmt"
	"io"

	"fermata/nodeagent/fabric/frame"
)

// The first bytes of a connection: the sender's hello, then the receiver's
// reply. A welcome is followed by a hold (record.go). Strings are a u16 length
// and that many bytes.
//
//	0        8         12       16         16+n
//	+--------+---------+--------+----------+
//	| magic  | version | n      | body     |
//	| 8 B    | u32     | u32    | n bytes  |
//	+--------+---------+--------+----------+
//
//	hello body:  number u64 | first u64 | fresh u64 | since u64 | from | to | incarnation | cluster
//	reply body:  status u8 | last u64 | from | reason
const (
	// MaxName is the longest name of a node or cluster, in bytes.
	MaxName = 255

	helloMagic   = "FERMLNK1"
	replyMagic   = "FERMLRP1"
	helloVersion = 2
	helloHeader  = 16
	// maxHelloBody bounds the memory that a stranger can make this node allocate. Four
	// names of MaxName and four integers take less than 1.1 KiB.
	maxHelloBody = 4096
	// maxReasonBytes bounds the text of a refusal, so that every reply fits into
	// maxHelloBody.
	maxReasonBytes = 512
)

// Hello opens a connection of a link.
//
// A link carries records in one direction between two nodes, for one incarnation of one
// cluster. (From, Incarnation, Number) identifies it. The receiver remembers the last sequence
// number that it has processed for each link, and the sender resumes after it.
//
// If the receiver's process was replaced, it does not know the link, nor which records its
// predecessor has delivered. It then accepts only records that were never sent before. Frames
// may be lost in this way, but none arrives twice.
type Hello struct {
	Number uint64 // distinguishes the links of one sender
	First  uint64 // lowest sequence number that the sender can still send
	Fresh  uint64 // lowest sequence number that the sender has never sent on any connection
	Since  uint64 // epoch in which the sender's incarnation of the cluster began
	From   string // sending node
	To     string // receiving node
	// Incarnation is that of the sending fabric, not that of the cluster.
	Incarnation string
	Cluster     string
}

// Status is a receiver's answer to a hello. Zero is invalid.
type Status uint8

const (
	// Welcome means that the sender may send the records after the last one processed.
	Welcome Status = 1
	// Later means that the sender must try again: the receiver does not have this
	// incarnation of the cluster yet, or does not know the sender as a peer yet.
	Later Status = 2
	// Stale means that the sender belongs to an earlier incarnation of the cluster.
	Stale Status = 3
	// Refused means that the hello is for another node, or that the sender's certificate
	// does not match its name.
	Refused Status = 4
)

func (s Status) String() string {
	switch s {
	case Welcome:
		return "welcome"
	case Later:
		return "later"
	case Stale:
		return "stale"
	case Refused:
		return "refused"
	default:
		return fmt.Sprintf("status %d", uint8(s))
	}
}

type reply struct {
	status Status
	last   uint64 // with Welcome: last sequence number processed
	from   string // the replying node
	reason string // with any other status: an explanation for the log; with Welcome: wantsSigned or nothing
}

// wantsSigned in a welcome says that the receiver knows signed records. Senders that do not know them ignore it.
const wantsSigned = "signed"

func (h Hello) encode() []byte {
	b := make([]byte, 0, 256)
	b = binary.LittleEndian.AppendUint64(b, h.Number)
	b = binary.LittleEndian.AppendUint64(b, h.First)
	b = binary.LittleEndian.AppendUint64(b, h.Fresh)
	b = binary.LittleEndian.AppendUint64(b, h.Since)
	for _, s := range []string{h.From, h.To, h.Incarnation, h.Cluster} {
		b = appendString(b, s)
	}
	return envelope(helloMagic, b)
}

func (r reply) encode() []byte {
	b := []byte{byte(r.status)}
	b = binary.LittleEndian.AppendUint64(b, r.last)
	b = appendString(b, r.from)
	b = appendString(b, r.reason[:min(len(r.reason), maxReasonBytes)])
	return envelope(replyMagic, b)
}

func readHello(r io.Reader) (Hello, error) {
	body, err := readEnvelope(r, helloMagic)
	if err != nil {
		return Hello{}, fmt.Errorf("read hello: %w", err)
	}
	c := cursor{rest: body}
	h := Hello{Number: c.uint64(), First: c.uint64(), Fresh: c.uint64(), Since: c.uint64()}
	for _, s := range []*string{&h.From, &h.To, &h.Incarnation, &h.Cluster} {
		*s = c.string(MaxName)
	}
	if err := c.end(); err != nil {
		return Hello{}, fmt.Errorf("read hello: %w", err)
	}
	if h.First == 0 || h.From == "" || h.To == "" || h.Incarnation == "" || h.Cluster == "" {
		return Hello{}, fmt.Errorf("read hello: empty field: %w", frame.ErrMalformed)
	}
	if h.Fresh < h.First {
		return Hello{}, fmt.Errorf("read hello: first unsent record %d is before the first kept record %d: %w", h.Fresh, h.First, frame.ErrMalformed)
	}
	return h, nil
}

func readReply(r io.Reader) (reply, error) {
	body, err := readEnvelope(r, replyMagic)
	if err != nil {
		return reply{}, fmt.Errorf("read reply: %w", err)
	}
	c := cursor{rest: body}
	re := reply{
		status: Status(c.uint8()),
		last:   c.uint64(),
		from:   c.string(MaxName),
		reason: c.string(maxReasonBytes),
	}
	if err := c.end(); err != nil {
		return reply{}, fmt.Errorf("read reply: %w", err)
	}
	switch re.status {
	case Welcome, Later, Stale, Refused:
		return re, nil
	default:
		return reply{}, fmt.Errorf("read reply: unknown %s: %w", re.status, frame.ErrMalformed)
	}
}

func appendString(b []byte, s string) []byte {
	b = binary.LittleEndian.AppendUint16(b, uint16(len(s)))
	return append(b, s...)
}

func envelope(magic string, body []byte) []byte {
	b := make([]byte, 0, helloHeader+len(body))
	b = append(b, magic...)
	b = binary.LittleEndian.AppendUint32(b, helloVersion)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(body)))
	return append(b, body...)
}

func readEnvelope(r io.Reader, magic string) ([]byte, error) {
	var h [helloHeader]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, err
	}
	if string(h[:8]) != magic {
		return nil, fmt.Errorf("magic %q, want %q: %w", h[:8], magic, frame.ErrMalformed)
	}
	if v := binary.LittleEndian.Uint32(h[8:]); v != helloVersion {
		return nil, fmt.Errorf("version %d, want %d: %w", v, helloVersion, frame.ErrMalformed)
	}
	n := binary.LittleEndian.Uint32(h[12:])
	if n > maxHelloBody {
		return nil, fmt.Errorf("body of %d bytes, limit %d: %w", n, maxHelloBody, frame.ErrMalformed)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, err
	}
	return body, nil
}

// cursor decodes the fields of a body one after the other. If a field does not fit, it and all
// later fields are zero, and end returns an error.
type cursor struct {
	rest []byte
	bad  bool
}

func (c *cursor) take(n int) []byte {
	if c.bad || n > len(c.rest) {
		c.bad = true
		return nil
	}
	b := c.rest[:n]
	c.rest = c.rest[n:]
	return b
}

func (c *cursor) uint8() uint8 {
	if b := c.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (c *cursor) uint16() uint16 {
	if b := c.take(2); b != nil {
		return binary.LittleEndian.Uint16(b)
	}
	return 0
}

func (c *cursor) uint64() uint64 {
	if b := c.take(8); b != nil {
		return binary.LittleEndian.Uint64(b)
	}
	return 0
}

func (c *cursor) string(limit int) string {
	n := int(c.uint16())
	if n > limit {
		c.bad = true
	}
	return string(c.take(n))
}

// end returns an error if a field did not fit or if bytes are left.
func (c *cursor) end() error {
	if c.bad || len(c.rest) != 0 {
		return fmt.Errorf("the fields do not match the length of the body: %w", frame.ErrMalformed)
	}
	return nil
}
