package nodeagent

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// consolePair returns the sockets of a console: the agent's and QEMU's.
func (b *rig) consolePair() (near, far net.Conn) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	b.noError(err)
	open := func(fd int) net.Conn {
		f := os.NewFile(uintptr(fd), "console")
		c, err := net.FileConn(f)
		b.noError(errors.Join(err, f.Close()))
		b.t.Cleanup(func() { _ = c.Close() }) // the agent may have done so
		return c
	}
	return open(fds[0]), open(fds[1])
}

func TestAttach_HangsUpOnlyWhenTheGuestHasAllInput(t *testing.T) {
	b := newRig(t, 1)
	m, dial := b.machines[0], b.attacher()
	b.noError(errors.Join(m.Stop(t.Context()), os.WriteFile(m.ConsolePath(), nil, 0o600)))
	near, qemu := b.consolePair()
	m.console = make(chan net.Conn, 1)
	m.console <- near
	conn, err := dial(&api.AttachTarget{Console: true})
	b.noError(err)
	const size = 50_000
	_, err = io.WriteString(conn, strings.Repeat("x", size))
	b.noError(errors.Join(err, conn.CloseWrite()))
	for i := range size { // like QEMU, which loses the rest when it finds the socket closed
		if _, err := qemu.Write(nil); err != nil {
			t.Fatalf("after %d bytes: %v", i, err)
		}
		_, err := qemu.Read(make([]byte, 1))
		b.noError(err)
	}
	_, err = io.ReadAll(conn)
	b.noError(err)
}

func TestAwaitTyped_ReportsAGuestThatDoesNotRead(t *testing.T) {
	near, _ := (&rig{t: t}).consolePair()
	if _, err := io.WriteString(near, "unread"); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, awaitTyped(t.Context(), near, 0), fault.Deadline, "does not read its console")
}

func TestTypist_GivesUpOnAGuestThatDoesNotRead(t *testing.T) {
	near, _ := (&rig{t: t}).consolePair()
	var cause error
	if _, err := (typist{near, time.Millisecond, func(err error) { cause = err }}).Write(make([]byte, 1<<20)); err == nil {
		t.Error("all input has been taken")
	}
	wantRefusal(t, cause, fault.Deadline, "does not read its console")
}
