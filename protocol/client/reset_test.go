package client_test

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/attach"
	"fermata/protocol/fault"
)

// reset ends a connection as one ends a net.TCPConn with a reset.
func reset(conn net.Conn) error {
	return errors.Join(conn.(interface{ SetLinger(int) error }).SetLinger(0), conn.Close())
}

func TestDialGuest_PassesOnResetsAfterTheirData(t *testing.T) {
	r, c := newRelay(t)
	for _, byGuest := range []bool{true, false} {
		to, from := r.connect(t, c)
		if !byGuest {
			to, from = from, to
		}
		_, err := io.WriteString(from, "first half")
		must(t, errors.Join(err, reset(from)))
		got, err := io.ReadAll(to)
		if string(got) != "first half" || !errors.Is(err, syscall.ECONNRESET) ||
			byGuest && fault.ClassOf(err) != fault.Unknown {
			t.Errorf("reset by the guest: %t; read %q, %v", byGuest, got, err)
		}
	}
}

func TestDialGuest_FailsToWriteToAGuestThatHasClosed(t *testing.T) {
	r, c := newRelay(t)
	conn, guest := r.connect(t, c)
	must(t, errors.Join(guest.Close(), conn.SetDeadline(time.Now().Add(time.Minute))))
	_, err := io.ReadAll(conn)
	must(t, err)
	for err == nil { // as with TCP, the first writes may succeed
		_, err = conn.Write(make([]byte, attach.MaxDataBytes))
	}
	if !errors.Is(err, syscall.EPIPE) {
		t.Errorf("write: %v, want %v", err, syscall.EPIPE)
	}
}

func TestSSH_MaySucceedLaterAfterAReset(t *testing.T) {
	r, c := newRelay(t)
	go func() {
		if guest, err := r.guest.Accept(); err == nil {
			_, _ = guest.Read(make([]byte, 1)) // the handshake has begun
			_ = reset(guest)                   // the login shows an error
		}
	}()
	if _, err := c.SSH(t.Context(), "demo", "g1", ""); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("got %v, want an error (unavailable)", err)
	}
}
