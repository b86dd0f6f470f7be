package tcpend

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func pair(t *testing.T) (*Conn, *net.TCPConn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	near, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	must(t, err)
	peer, err := l.AcceptTCP()
	must(t, errors.Join(err, l.Close()))
	t.Cleanup(func() { _, _ = near.Close(), peer.Close() }) // the test may have closed them
	limit := time.Now().Add(time.Minute)
	must(t, errors.Join(near.SetDeadline(limit), peer.SetDeadline(limit)))
	return New(near), peer
}

func TestRead_KnowsHowThePeerHasEndedAfterAWriteHasFailed(t *testing.T) {
	for _, want := range []error{syscall.ECONNRESET, nil} {
		c, peer := pair(t)
		_, err := io.WriteString(peer, "said")
		must(t, err)
		if want == nil {
			must(t, peer.CloseWrite())
		}
		must(t, errors.Join(peer.SetLinger(0), peer.Close()))
		for err == nil {
			_, err = io.WriteString(c, "anybody there?")
		}
		if got, err := io.ReadAll(c); string(got) != "said" || !errors.Is(err, want) {
			t.Errorf("read %q, %v; want all, and %v", got, err, want)
		}
	}
}

// fill writes until the peer's buffer and c's own are full.
func fill(t *testing.T, c *Conn) (written int64) {
	t.Helper()
	raw, err := c.tcp.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		for block := make([]byte, 64<<10); ; {
			n, err := syscall.Write(int(fd), block)
			if err != nil {
				return
			}
			written += int64(n)
		}
	}))
	return written
}

func TestClose_ResetsAfterFlushHasDeliveredAll(t *testing.T) {
	c, peer := pair(t)
	written, closed := fill(t, c), make(chan error, 1)
	go func() {
		c.Flush(t.Context())
		closed <- c.Close()
	}()
	if got, err := io.Copy(io.Discard, peer); got != written || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read %d bytes, %v; want %d, and a reset", got, err, written)
	}
	must(t, <-closed)
}

func TestClose_DeliversTheRestOnceTheOutputHasEnded(t *testing.T) {
	c, peer := pair(t)
	written := fill(t, c)
	must(t, errors.Join(c.CloseWrite(), c.Close()))
	if got, err := io.Copy(io.Discard, peer); got != written || err != nil {
		t.Errorf("read %d bytes, %v; want %d, and their end", got, err, written)
	}
}

func TestWait_TellsHowAHalfClosedConnectionEnds(t *testing.T) {
	for _, want := range []error{syscall.ECONNRESET, nil} {
		c, peer := pair(t)
		must(t, peer.CloseWrite())
		_, err := io.ReadAll(c)
		must(t, err)
		ended := make(chan error, 1)
		go func() { ended <- c.Wait() }()
		if want == nil {
			must(t, c.CloseWrite())
		} else {
			must(t, errors.Join(peer.SetLinger(0), peer.Close()))
		}
		if err := <-ended; !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}
