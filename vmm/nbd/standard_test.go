package nbd_test

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"

	"fermata/vmm/nbd"
)

// listening is a recording that keeps what the client sends.
type listening struct {
	recording
	sent *bytes.Buffer
}

func (l listening) Write(p []byte) (int, error) { return l.sent.Write(p) }

// readFrom reads an export of 6 bytes from a server that does not know the flag "don't fragment".
func readFrom(t *testing.T, chunks ...[]byte) (got, sent []byte, err error) {
	t.Helper()
	script := [][]byte{
		[]byte("NBDMAGICIHAVEOPT\x00\x03"), answer(8, 1), answer(7, 3, uint16(0), uint64(6), uint16(5)), answer(7, 1),
	}
	conn := listening{recording{Reader: bytes.NewReader(bytes.Join(append(script, chunks...), nil))}, &bytes.Buffer{}}
	c, err := nbd.New(t.Context(), conn, "d", "")
	if err != nil {
		t.Fatal(err)
	}
	conn.sent.Reset()
	got = []byte("??????")
	_, err = c.ReadAt(t.Context(), got, 0)
	err = errors.Join(err, c.Close())
	return got, conn.sent.Bytes(), err
}

func TestClient_ReadsFragmentsAndTakesLeave(t *testing.T) {
	got, sent, err := readFrom(t,
		chunk(0, 1, 1, uint64(4), "ef"), chunk(0, 2, 1, uint64(2), uint32(2)), chunk(0, 1, 1, uint64(0), "ab"),
		chunk(1, 0, 1))
	if err != nil || string(got) != "ab\x00\x00ef" {
		t.Errorf("read %q, %v", got, err)
	}
	const magic, noFlags, read, disconnect = uint32(0x25609513), uint16(0), uint16(0), uint16(2)
	want := encode(magic, noFlags, read, uint64(1), uint64(0), uint32(6), magic, noFlags, disconnect, make([]byte, 20))
	if !bytes.Equal(sent, want) {
		t.Errorf("sent %x, want %x", sent, want)
	}
}

func TestClient_RefusesWrongFragments(t *testing.T) {
	for name, chunks := range map[string][][]byte{
		"a gap":          {chunk(0, 1, 1, uint64(0), "abc"), chunk(1, 1, 1, uint64(0), "abc")},
		"beyond the end": {chunk(1, 2, 1, uint64(0), uint32(7))},
	} {
		if _, _, err := readFrom(t, chunks...); !errors.Is(err, nbd.ErrProtocol) {
			t.Errorf("%s: %v, want ErrProtocol", name, err)
		}
	}
}

func TestServer_AcceptsThePlainNewstyleHandshake(t *testing.T) {
	conn, err := net.Dial("unix", offer(t, nbd.Export{Size: 512, Reader: &memory{content: make([]byte, 512)}}))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	if _, err := conn.Write(encode(uint32(0), "IHAVEOPT", uint32(1), uint32(0))); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 18+8) // greeting and size
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got[18:], encode(uint64(512))) {
		t.Errorf("received %x, %v, want the size of the export", got, err)
	}
}
