package port

import (
	"net"
	"syscall"
	"testing"

	"fermata/nodeagent/fabric/prompt"
	"fermata/protocol/mustrun"
)

// burst returns how many bytes a guest can send in long frames while nobody reads them, and then discards them.
func burst(t *testing.T, p *Port, guest net.Conn) (bytes int) {
	t.Helper()
	raw, err := guest.(syscall.Conn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	long := make([]byte, 32000)
	for n := 0; err == nil; bytes += n {
		n, err = prompt.Write(raw, long)
	}
	if !isFull(err) {
		t.Fatal(err)
	}
	in, _ := newInBatch()
	if err := p.wire.fabric.Control(func(fd uintptr) {
		for err = nil; err == nil; {
			_, err = in.receive(fd)
		}
	}); err != nil {
		t.Fatal(err)
	}
	return bytes
}

// A frame that does not fit into the socket when the guest is stopped is lost inside QEMU.
func TestDrain_MakesRoomUntilTheGateOpens(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	p, guest := newTestPort(t)
	if err := p.StopReading(); err != nil {
		t.Fatal(err)
	}
	p.AwaitReader()
	usual := burst(t, p, guest)
	if err := p.Gate(); err != nil {
		t.Fatal(err)
	}
	drained := make(chan error)
	go func() { drained <- p.Drain(t.Context()) }()
	_, readErr := guest.Read(make([]byte, sentinelLen))
	if err := <-drained; err != nil || readErr != nil {
		t.Fatal(err, readErr)
	}
	if got := burst(t, p, guest); got < 10*usual {
		t.Errorf("a drained guest can send %d bytes, and otherwise %d", got, usual)
	}
	p.Ungate()
	if got := burst(t, p, guest); got != usual {
		t.Errorf("after the cut, the guest can send %d bytes, want %d", got, usual)
	}

	p.wire.widen()
	next, err := newWire(p.wire.fabricEnd, p.wire.guestEnd) // of the successor of a switch that died in a cut
	if err != nil {
		t.Fatal(err)
	}
	if got := burst(t, p, guest); next.unwatch() != nil || got != usual || next.egressLow != p.wire.egressLow {
		t.Errorf("with a new switch, the guest can send %d bytes, want %d", got, usual)
	}
}
