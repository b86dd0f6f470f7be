package access

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/fault"
)

// newLoopbackRig has a real sshd. f leads to the rig's service through it.
func newLoopbackRig(t *testing.T) (r *portRig, guests *operatortest.Guests, f Forward) {
	server, guests := operatortest.WithGuests(t)
	r = newPortRig(t)
	r.call(server.Address)
	port := r.service.Addr().(*net.TCPAddr).AddrPort().Port()
	return r, guests, Forward{Local: "127.0.0.1:9999", Loopback: "127.0.0.1", Port: port}
}

// wantFailure wants the next client to be reset, and the reason to be reported.
func (r *portRig) wantFailure(class fault.Class, text string) {
	r.t.Helper()
	client, err := net.DialTCP("tcp", nil, r.local.Addr().(*net.TCPAddr))
	if !errors.Is(err, syscall.ECONNRESET) { // the reset may be that quick
		r.wantReset(r.limited(client, err), "")
	}
	if err := r.nextFailure(); fault.ClassOf(err) != class || !strings.Contains(err.Error(), text) {
		r.t.Errorf("reported %v, want class %s and %q", err, class, text)
	}
}

func TestPorts_ShareALogin(t *testing.T) {
	r, guests, f := newLoopbackRig(t)
	r.serve(f)
	r.wantBothEnds(r.connect())
	guests.Refuse("a", 1) // a second login would fail
	client, guest := r.connect()
	r.wantBothEnds(guest, client)
}

func TestPorts_ResetClientsAtARollbackAndLogInAgain(t *testing.T) {
	r, guests, f := newLoopbackRig(t)
	stop := r.serve(f)
	client, _ := r.connect()
	guests.RollBack()
	r.wantReset(client, "")
	if err := r.nextFailure(); !strings.Contains(err.Error(), "restarted from") {
		t.Errorf("reported %v, want the rollback", err)
	}
	guests.Refuse("a", 1)
	r.wantFailure(fault.Unavailable, "port 22: connection refused")

	client, _ = r.connect()
	stop()
	r.wantReset(client, "")
}

func TestPorts_StopASenderWhosePeerHasClosed(t *testing.T) {
	r, _, f := newLoopbackRig(t)
	r.serve(f)
	for _, guestCloses := range []bool{true, false} {
		sender, closer := r.connect()
		if !guestCloses {
			sender, closer = closer, sender
		}
		r.must(closer.Close())
		_, err := io.ReadAll(sender)
		for err == nil {
			_, err = sender.Write(make([]byte, 32<<10))
		}
		if !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the guest closes: %t; write: %v, want a closed connection", guestCloses, err)
		}
	}
}

func TestPorts_SayThatNothingListens(t *testing.T) {
	r, _, f := newLoopbackRig(t)
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	r.must(err)
	defer func() { r.must(syscall.Close(socket)) }()
	r.must(syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})) // and does not listen
	bound, err := syscall.Getsockname(socket)
	r.must(err)
	f.Port = uint16(bound.(*syscall.SockaddrInet4).Port)
	r.serve(f)
	r.wantFailure(fault.Unavailable, "the guest's sshd cannot connect: Connection refused")
}

func TestPorts_SayThatTheSSHDForbidsIt(t *testing.T) {
	r, guests, f := newLoopbackRig(t)
	restricted := "no-port-forwarding " + guests.Keys.ClientPublic()
	r.must(os.WriteFile(filepath.Join(guests.Dir, "authorized_keys"), []byte(restricted), 0o600))
	r.serve(f)
	r.wantFailure(fault.Denied, "see AllowTcpForwarding")
}

func TestPorts_NameTheWayToLoopbackAfterARefusal(t *testing.T) {
	r, guests, f := newLoopbackRig(t)
	f.Loopback = ""
	guests.Refuse("a", 1)
	r.serve(f)
	r.wantFailure(fault.Unavailable, "loopback address, forward 9999:localhost:"+strconv.Itoa(int(f.Port)))
}
