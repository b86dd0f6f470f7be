package nbd_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm/nbd"
)

// memory is a disk in memory. It panics at a range outside of it.
type memory struct {
	mu      sync.Mutex
	content []byte
	flushes atomic.Int32
}

func (m *memory) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return copy(p, m.content[off:][:len(p)]), nil
}

func (m *memory) WriteAt(_ context.Context, p []byte, off int64) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return copy(m.content[off:][:len(p)], p), nil
}

func (m *memory) Discard(ctx context.Context, e extent.Extent) error {
	_, err := m.WriteAt(ctx, make([]byte, e.Len), e.Off)
	return err
}

func (m *memory) Flush(context.Context) error {
	m.flushes.Add(1)
	return nil
}

// reading is a disk that calls a function for each read.
type reading func(ctx context.Context, off int64) error

func (r reading) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	return len(p), r(ctx, off)
}

// offer serves exports until the test ends, and returns the path of the socket.
func offer(t *testing.T, exports ...nbd.Export) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error)
	go func() { ended <- (&nbd.Server{Exports: exports}).Serve(t.Context(), l) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return socket
}

func reach(t *testing.T, socket string) net.Conn {
	t.Helper()
	conn, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestServer_ReadOnly(t *testing.T) {
	m := &memory{content: make([]byte, 5<<20)}
	data := extent.Of(extent.Extent{Off: 4096, Len: 3 << 20}, extent.Extent{Off: 4 << 20, Len: 512})
	for e := range data.All() {
		rand.NewChaCha8([32]byte{}).Read(m.content[e.Off:e.End()])
	}
	socket := offer(t, nbd.Export{Name: "other"}, nbd.Export{Name: "d", Size: 5 << 20, Reader: m, Data: &data})

	c := connect(t, reach(t, socket), "base:allocation")
	if got, err := c.Where(t.Context(), func(flags uint32) bool { return flags == 0 }); err != nil || !got.Equal(data) {
		t.Errorf("data is at %v (%v), want %v", got, err, data)
	}
	if _, err := nbd.New(t.Context(), reach(t, socket), "unknown", ""); !errors.Is(err, nbd.ErrProtocol) {
		t.Errorf("unknown export: %v", err)
	}
	copied := filepath.Join(t.TempDir(), "copy")
	run(t, "qemu-img", "convert", "-f", "raw", "nbd+unix:///d?socket="+socket, copied)
	if got, err := os.ReadFile(copied); err != nil || !bytes.Equal(got, m.content) {
		t.Errorf("qemu-img read other bytes (%v)", err)
	}
	out, err := exec.Command("qemu-nbd", "--list", "--socket", socket).CombinedOutput()
	for _, want := range []string{"'other'", "'d'", "5242880", "readonly", "base:allocation"} {
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("the list lacks %s (%v):\n%s", want, err, out)
		}
	}
}

func TestServer_Writable(t *testing.T) {
	m := &memory{content: make([]byte, 4<<20)}
	socket := offer(t, nbd.Export{Name: "d", Size: 4 << 20, Reader: m, Writer: m})
	run(t, "qemu-io", "-f", "raw", "-d", "unmap", "nbd+unix:///?socket="+socket,
		"-c", "write -P 7 1 3M", "-c", "discard 1M 64k", "-c", "write -z 2M 4k", "-c", "flush",
		"-c", "read -P 0 0 1", "-c", "read -P 7 1 1023k", "-c", "read -P 0 1M 64k", "-c", "read -P 0 2M 4k", "-c", "read -P 7 3M 1")
	if m.flushes.Load() == 0 {
		t.Error("the disk was not flushed")
	}
}

// The first read returns only after the second has begun.
func TestServer_ConcurrentRequests(t *testing.T) {
	second := make(chan struct{})
	c := connect(t, reach(t, offer(t, nbd.Export{Name: "d", Size: 1 << 20, Reader: reading(func(_ context.Context, off int64) error {
		if off == 0 {
			<-second
			return nil
		}
		close(second)
		return errors.New("damaged")
	})})), "")
	if _, err := c.ReadAt(t.Context(), make([]byte, 128<<10), 0); !errors.Is(err, unix.EIO) {
		t.Errorf("got %v, want EIO", err)
	}
	if _, err := c.ReadAt(t.Context(), make([]byte, 1), 0); err != nil {
		t.Errorf("after an error: %v", err)
	}
}

func TestServer_NewWriterReplacesOld(t *testing.T) {
	begun := make(chan struct{})
	var ended atomic.Bool
	socket := offer(t, nbd.Export{Name: "d", Size: 512, Writer: &memory{}, Reader: reading(func(ctx context.Context, _ int64) error {
		close(begun)
		<-ctx.Done()
		ended.Store(true)
		return ctx.Err()
	})})
	old, failed := connect(t, reach(t, socket), ""), make(chan error)
	go func() {
		_, err := old.ReadAt(t.Context(), make([]byte, 1), 0)
		failed <- err
	}()
	<-begun
	if err := connect(t, reach(t, socket), "").Flush(t.Context()); err != nil || !ended.Load() {
		t.Errorf("flush of the new client: %v; the old request had ended: %v", err, ended.Load())
	}
	if err := <-failed; !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the old client got %v, want no reply", err)
	}
}

func clientOption(option uint32, data ...any) []byte {
	body := encode(data...)
	return encode([]byte("IHAVEOPT"), option, uint32(len(body)), body)
}

func clientRequest(command uint16, off uint64, length uint32) []byte {
	return encode(uint32(0x25609513), uint16(0), command, uint64(9), off, length)
}

// The client is an old one, without structured replies.
func TestServer_Refusals(t *testing.T) {
	conn := reach(t, offer(t, nbd.Export{Size: 2, Reader: &memory{content: []byte{5, 6}}}))
	conn.Write(encode(uint32(1), clientOption(1)))
	if _, err := io.ReadFull(conn, make([]byte, 18+10+124)); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		request []byte
		errno   unix.Errno
		data    []byte
	}{
		"read":            {clientRequest(0, 1, 1), 0, []byte{6}},
		"beyond the end":  {clientRequest(0, 1, 2), unix.EINVAL, nil},
		"overflow":        {clientRequest(0, 1<<64-1, 2), unix.EINVAL, nil},
		"write":           {append(clientRequest(1, 0, 1), 0), unix.EPERM, nil},
		"trim":            {clientRequest(4, 0, 1), unix.EPERM, nil},
		"without context": {clientRequest(7, 0, 1), unix.EINVAL, nil},
		"unknown":         {clientRequest(99, 0, 1), unix.EINVAL, nil},
	} {
		conn.Write(c.request)
		want := append(encode(uint32(0x67446698), uint32(c.errno), uint64(9)), c.data...)
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("%s: got %x (%v), want %x", name, got, err, want)
		}
	}
}

func FuzzServer(f *testing.F) {
	for _, name := range []byte("rw") {
		f.Add(encode(uint32(3), clientOption(3), clientOption(8),
			clientOption(10, uint32(1), name, uint32(1), uint32(15), []byte("base:allocation")),
			clientOption(7, uint32(1), name, uint16(0)),
			clientRequest(0, 0, 512), clientRequest(1, 5, 1), byte(1), clientRequest(3, 0, 0), clientRequest(4, 8, 8),
			clientRequest(7, 0, 4096), clientRequest(2, 0, 0)))
	}
	f.Fuzz(func(t *testing.T, sent []byte) {
		m, data := &memory{content: make([]byte, 4096)}, extent.Of(extent.Extent{Off: 512, Len: 512})
		s := nbd.Server{Exports: []nbd.Export{{Name: "r", Size: 4096, Reader: m, Data: &data}, {Name: "w", Size: 4096, Reader: m, Writer: m}}}
		_ = s.ServeConn(t.Context(), recording{Reader: bytes.NewReader(sent)})
	})
}
