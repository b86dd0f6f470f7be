package nbd_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"fermata/vmm/nbd"
)

// recording is a connection to a server that sends the same whatever it is asked.
type recording struct {
	net.Conn
	*bytes.Reader
}

func (r recording) Read(p []byte) (int, error) { return r.Reader.Read(p) }
func (recording) Write(p []byte) (int, error)  { return len(p), nil }
func (recording) Close() error                 { return nil }
func (recording) SetDeadline(time.Time) error  { return nil }
func chunk(flags, kind uint16, cookie uint64, data ...any) []byte {
	body := encode(data...)
	return append(encode(uint32(0x668e33ef), flags, kind, cookie, uint32(len(body))), body...)
}

func answer(option, kind uint32, data ...any) []byte {
	body := encode(data...)
	return append(encode(uint64(0x0003e889045565a9), option, kind, uint32(len(body))), body...)
}

func encode(values ...any) (b []byte) {
	for _, v := range values {
		if s, ok := v.(string); ok {
			v = []byte(s)
		}
		b, _ = binary.Append(b, binary.BigEndian, v) // all of them have a fixed size
	}
	return b
}

// conversation is what a server sends to the calls of FuzzClient.
func conversation() []byte {
	return bytes.Join([][]byte{
		[]byte("NBDMAGICIHAVEOPT\x00\x03"),
		answer(8, 1),
		answer(10, 4, uint32(5), "m"), answer(10, 1),
		answer(7, 3, uint16(0), uint64(5000), uint16(5)), answer(7, 1),
		chunk(1, 1, 1, uint64(0), make([]byte, 5000)),
		chunk(1, 5, 2, uint32(5), uint32(4096), uint32(1), uint32(904), uint32(0)),
		chunk(1, 0x8001, 3, uint32(5), uint16(0)),
	}, nil)
}

// FuzzClient checks that no server can make the client panic, or accept a wrong amount of data.
func FuzzClient(f *testing.F) {
	f.Add(conversation())
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := nbd.New(t.Context(), recording{Reader: bytes.NewReader(b)}, "d", "m")
		if err != nil {
			return
		}
		if n, err := c.ReadAt(t.Context(), make([]byte, 5000), 0); err == nil && n != 5000 {
			t.Errorf("read %d bytes without an error, want 5000", n)
		}
		where, err := c.Where(t.Context(), func(flags uint32) bool { return flags == 1 })
		for e := range where.All() {
			if err == nil && e.End() > c.Size() {
				t.Errorf("extent %v in an export of %d bytes", e, c.Size())
			}
		}
		_ = c.Flush(t.Context())
	})
}

// TestClient_Conversation checks that the first input of FuzzClient reaches all of its calls.
func TestClient_Conversation(t *testing.T) {
	left := bytes.NewReader(conversation())
	c, err := nbd.New(t.Context(), recording{Reader: left}, "d", "m")
	if err != nil {
		t.Fatal(err)
	}
	if n, err := c.ReadAt(t.Context(), make([]byte, 5000), 0); n != 5000 || err != nil {
		t.Errorf("read %d bytes, %v, want 5000", n, err)
	}
	if where, err := c.Where(t.Context(), func(flags uint32) bool { return flags == 1 }); err != nil || where.Bytes() != 4096 {
		t.Errorf("found %v, %v, want 4096 bytes", where, err)
	}
	if err := c.Flush(t.Context()); err == nil || left.Len() > 0 {
		t.Errorf("flush: %v, %d bytes left; want an error and none", err, left.Len())
	}
}

// TestClient_ConnectionEnds checks that the end of the connection does not look like that of the
// export.
func TestClient_ConnectionEnds(t *testing.T) {
	greeting, _, _ := bytes.Cut(conversation(), chunk(1, 1, 1, uint64(0), make([]byte, 5000)))
	c, err := nbd.New(t.Context(), recording{Reader: bytes.NewReader(greeting)}, "d", "m")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.ReadAt(t.Context(), make([]byte, 5000), 0); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("read from a connection that has ended: %v, want io.ErrUnexpectedEOF", err)
	}
	if err := c.Trim(t.Context(), 0, 512); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("trim on such a connection: %v, want io.ErrUnexpectedEOF", err)
	}
}
