package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"fermata/internal/tcpend"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/login"
)

// keys are those of the relay's cluster.
var keys = login.Keys{User: "debian", Secret: bytes.Repeat([]byte{1}, login.SecretBytes)}

// relay serves Attach as an agent does. Its guest is a listener on loopback, and port 81 is closed.
type relay struct {
	api.UnimplementedOperatorServer
	guest net.Listener
	life  context.Context
	end   context.CancelCauseFunc // ends all connections
}

func (r *relay) Attach(stream attach.Stream) error {
	target, err := attach.Target(stream)
	if err != nil {
		return err
	}
	if target.GetPort() == 81 {
		return fault.New(fault.Unavailable, "connection refused")
	}
	guest, err := net.DialTCP("tcp", nil, r.guest.Addr().(*net.TCPAddr))
	if err != nil {
		return err
	}
	if err := stream.Send(&api.AttachReply{Keys: keys.Marshal(), TakesEnd: true}); err != nil {
		return errors.Join(err, guest.Close())
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	defer context.AfterFunc(r.life, func() { cancel(context.Cause(r.life)) })()
	return attach.Serve(ctx, stream, tcpend.New(guest))
}

func newRelay(t *testing.T) (*relay, *client.Client) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { must(t, listener.Close()) })
	r := &relay{guest: listener}
	r.life, r.end = context.WithCancelCause(t.Context())
	addr, _ := serve(t, r)
	return r, dial(t, addr)
}

// connect returns both ends of a connection. The context of the dialling has ended.
func (r *relay) connect(t *testing.T, c *client.Client) (conn, guest net.Conn) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	conn, err := c.DialGuest(ctx, "demo", "g1", 80)
	must(t, err)
	guest, err = r.guest.Accept()
	must(t, err)
	t.Cleanup(func() { _, _ = conn.Close(), guest.Close() }) // the test may have closed them
	return conn, guest
}

func TestDialGuest_AnswersAfterCloseWrite(t *testing.T) {
	r, c := newRelay(t)
	conn, guest := r.connect(t, c)
	question := bytes.Repeat([]byte("0123456789"), attach.MaxDataBytes/4)
	go func() {
		all, _ := io.ReadAll(guest) // the answer shows an error
		_, _ = guest.Write(all)
		_ = guest.Close()
	}()
	_, err := conn.Write(question)
	must(t, err)
	must(t, conn.(attach.Duplex).CloseWrite())
	if answer, err := io.ReadAll(conn); err != nil || !bytes.Equal(answer, question) {
		t.Errorf("read %d bytes, %v, want the %d that were written", len(answer), err, len(question))
	}
	if got := conn.RemoteAddr().String(); got != "demo/g1:80" {
		t.Errorf("remote address %s, want demo/g1:80", got)
	}
}

func TestDialGuest_CloseDeliversWhatWasWritten(t *testing.T) {
	r, c := newRelay(t)
	conn, guest := r.connect(t, c)
	_, err := io.WriteString(guest, "nobody reads this")
	must(t, err)
	_, err = io.WriteString(conn, "last words")
	must(t, err)
	must(t, conn.Close())
	if got, err := io.ReadAll(guest); err != nil || string(got) != "last words" {
		t.Errorf("the guest read %q, %v, want the last words", got, err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read after Close: %v, want %v", err, net.ErrClosed)
	}
}

func TestDialGuest_WorksAfterADeadline(t *testing.T) {
	r, c := newRelay(t)
	conn, guest := r.connect(t, c)
	must(t, conn.SetDeadline(time.Unix(1, 0)))
	got := make([]byte, 4)
	_, read := conn.Read(got)
	_, written := conn.Write(got)
	if !errors.Is(read, os.ErrDeadlineExceeded) || !errors.Is(written, os.ErrDeadlineExceeded) {
		t.Errorf("read: %v, write: %v, want both past their deadline", read, written)
	}
	must(t, conn.SetDeadline(time.Time{}))
	_, err := io.WriteString(guest, "late")
	must(t, err)
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != "late" {
		t.Errorf("read %q, %v without a deadline, want late", got, err)
	}
}

func TestDialGuest_SaysWhyItFails(t *testing.T) {
	r, c := newRelay(t)
	for port, class := range map[uint16]fault.Class{0: fault.Invalid, 81: fault.Unavailable} {
		if _, err := c.DialGuest(t.Context(), "demo", "g1", port); fault.ClassOf(err) != class {
			t.Errorf("port %d: %v, want an error (%s)", port, err, class)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.DialGuest(ctx, "demo", "g1", 81); !errors.Is(err, context.Canceled) {
		t.Errorf("with a cancelled context: %v, want that as the cause", err)
	}

	conn, _ := r.connect(t, c)
	r.end(fault.New(fault.Aborted, "the cluster was rolled back"))
	if _, err := io.ReadAll(conn); fault.ClassOf(err) != fault.Aborted {
		t.Errorf("read: %v, want an error (aborted)", err)
	}
	var err error
	for err == nil { // as with TCP, the first writes may succeed
		_, err = io.WriteString(conn, "anybody there?")
	}
	if fault.ClassOf(err) != fault.Aborted {
		t.Errorf("write: %v, want an error (aborted)", err)
	}
}
