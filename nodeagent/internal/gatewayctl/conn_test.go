package gatewayctl

import (
	"bytes"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
)

// tape is a socket that reads what was written to it, at most step bytes at a time.
type tape struct {
	net.Conn
	bytes *bytes.Buffer
	step  int
}

func (t tape) Write(p []byte) (int, error) { return t.bytes.Write(p) }
func (t tape) Read(p []byte) (int, error)  { return t.bytes.Read(p[:min(len(p), t.step)]) }

// Gateways outlive their binary, so these bytes never change.
func TestConn_EndsOnlyWithItsLastFrame(t *testing.T) {
	const framed, data = "\x03\x00\x00\x00one\x05\x00\x00\x00, two\x00\x00\x00\x00", "one, two"
	var written bytes.Buffer
	c := NewConn(tape{bytes: &written})
	for _, part := range []string{"one", "", ", two"} {
		if n, err := io.WriteString(c, part); n != len(part) || err != nil {
			t.Fatalf("write %q: %d, %v", part, n, err)
		}
	}
	if err := c.CloseWrite(); err != nil || written.String() != framed {
		t.Fatalf("wrote %q, %v; want %q", &written, err, framed)
	}
	for cut := range len(framed) + 1 {
		want, end := data[:min(max(cut-4, 0), 3)+min(max(cut-11, 0), 5)], error(syscall.ECONNRESET)
		if cut == len(framed) {
			end = nil
		}
		for step := 1; step <= len(framed); step++ {
			got, err := io.ReadAll(NewConn(tape{bytes: bytes.NewBufferString(framed[:cut]), step: step}))
			if string(got) != want || !errors.Is(err, end) {
				t.Errorf("%d bytes, %d at a time: read %q, %v; want %q, %v", cut, step, got, err, want, end)
			}
		}
	}
}

func FuzzConn(f *testing.F) {
	f.Add([]byte("\x01\x00\x00\x00a\x00\x00\x00\x00more"), uint8(2))
	f.Add([]byte("\xff\xff\xff\xffshort"), uint8(0))
	f.Fuzz(func(t *testing.T, raw []byte, step uint8) {
		whole, wholeErr := io.ReadAll(NewConn(tape{bytes: bytes.NewBuffer(raw), step: len(raw) + 1}))
		got, err := io.ReadAll(NewConn(tape{bytes: bytes.NewBuffer(raw), step: int(step) + 1}))
		if !bytes.Equal(got, whole) || !errors.Is(err, wholeErr) {
			t.Errorf("read %q, %v in steps, but %q, %v at once", got, err, whole, wholeErr)
		}
	})
}
