package wire

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/protocol/mustrun"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

const (
	natServer = "192.0.2.2:7"
	// natShare is how many TCP connections a card may have, and how many UDP flows.
	natShare = 256
)

// natRig has a server that the guest may reach.
type natRig struct {
	*gatewayRig
	streams   *net.TCPListener
	datagrams net.PacketConn
}

func newNATRig(t *testing.T) *natRig {
	mustrun.Need(t, mustrun.NetNS)
	r := &natRig{gatewayRig: newGatewayRig(t, subnet.Network{NAT: true, Outside: outside.Allow})}
	r.Gateways.Site.NATAllow = []string{"192.0.2.0/24"}
	r.startBetweenNamespaces(func() {
		l, err := net.Listen("tcp4", natServer)
		must(t, err)
		r.streams = limited(t, l.(*net.TCPListener))
		datagrams, err := net.ListenPacket("udp4", natServer)
		must(t, err)
		r.datagrams = limited(t, datagrams)
	}, func() {})
	return r
}

// limited makes a socket fail instead of hanging, and closes it after the test.
func limited[S interface {
	io.Closer
	SetDeadline(time.Time) error
}](t *testing.T, socket S) S {
	t.Helper()
	must(t, socket.SetDeadline(time.Now().Add(patience)))
	t.Cleanup(func() { _ = socket.Close() }) // the test may have closed it
	return socket
}

func (r *natRig) dial() (*gonet.TCPConn, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	return gonet.DialContextTCP(ctx, r.guest, inGuest(natServer), ipv4.ProtocolNumber)
}

// connect returns both ends of a new connection, over which a byte has gone.
func (r *natRig) connect() (guest *gonet.TCPConn, server *net.TCPConn) {
	r.t.Helper()
	guest, err := r.dial()
	must(r.t, err)
	server, err = r.streams.AcceptTCP()
	must(r.t, err)
	say(r.t, limited(r.t, guest), "?")
	_, err = limited(r.t, server).Read(make([]byte, 1))
	must(r.t, err)
	return guest, server
}

func (r *natRig) newFlow() net.Conn {
	r.t.Helper()
	server := inGuest(natServer)
	flow, err := gonet.DialUDP(r.guest, nil, &server, ipv4.ProtocolNumber)
	must(r.t, err)
	return limited(r.t, flow)
}

// exchange sends a datagram there and back, and returns the source that the server has seen.
func (r *natRig) exchange(flow net.Conn) string {
	r.t.Helper()
	buf := make([]byte, 1)
	say(r.t, flow, "?")
	_, from, err := r.datagrams.ReadFrom(buf)
	must(r.t, err)
	_, err = r.datagrams.WriteTo(buf, from)
	must(r.t, err)
	_, err = flow.Read(buf)
	must(r.t, err)
	return from.String()
}

func say(t *testing.T, to io.Writer, text string) {
	t.Helper()
	_, err := io.WriteString(to, text)
	must(t, err)
}

// wantReset wants to read a text, and then a reset.
func wantReset(t *testing.T, conn io.Reader, text string) {
	t.Helper()
	got, err := io.ReadAll(conn)
	if string(got) != text || err == nil || !strings.Contains(err.Error(), "connection reset") {
		t.Errorf("read %q, %v; want %q, and a reset", got, err, text)
	}
}

// wantRefusals wants the guest's card to have a count for one reason, and none for the others.
func (r *gatewayRig) wantRefusals(reason string, want uint64) {
	r.t.Helper()
	var counts map[string]uint64
	waittest.Until(r.t, patience, "the count of "+reason, func() bool {
		r.collectRefusals(r.t.Context())
		counts = r.Refusals("c", "10.77.0.10")
		return counts != nil
	})
	for why, got := range counts {
		if counts[reason] != want || why != reason && got != 0 {
			r.t.Fatalf("refusals %v, want only %d for %s", counts, want, reason)
		}
	}
}

func TestNAT_PassesOnResets(t *testing.T) {
	r := newNATRig(t)
	guest, server := r.connect()
	say(t, server, "first half")
	must(t, errors.Join(server.SetLinger(0), server.Close()))
	wantReset(t, guest, "first half")

	guest, server = r.connect()
	say(t, server, "unread")
	_, err := guest.Read(make([]byte, 1))
	must(t, err)
	say(t, guest, "first half")
	must(t, guest.Close()) // resets, because of what is unread
	wantReset(t, server, "first half")

	_, server = r.connect()
	must(t, syscall.Kill(gateways(t)[0], syscall.SIGKILL))
	wantReset(t, server, "")
}

func TestNAT_ShortFlowsDisplaceOnlyEachOther(t *testing.T) {
	const short = 300
	r := newNATRig(t)
	lasting := r.newFlow()
	source := r.exchange(lasting)
	for i := range short {
		r.exchange(r.newFlow())
		if i%(natShare/2) == 0 && r.exchange(lasting) != source {
			t.Fatalf("a flow in use was displaced by the short one number %d", i)
		}
	}
	r.connect()
	r.wantRefusals("udp-limit", 1+short-natShare)
}

func TestNAT_CountsConnectionsBeyondTheShareOfACard(t *testing.T) {
	r := newNATRig(t)
	var server *net.TCPConn
	for range natShare {
		_, server = r.connect()
	}
	if _, err := r.dial(); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("one connection too many: %v, want a refusal", err)
	}
	r.exchange(r.newFlow())
	r.wantRefusals("tcp-limit", 1)

	pid := gateways(t)[0]
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	r.collectRefusals(t.Context())
	counts := r.Refusals("c", "10.77.0.10")
	must(t, syscall.Kill(pid, syscall.SIGCONT))
	if counts["tcp-limit"] != 1 {
		t.Errorf("while the gateway is stopped: %v, want its last counts", counts)
	}

	must(t, errors.Join(server.SetLinger(0), server.Close()))
	waittest.Until(t, patience, "the reset to free its slot", func() bool {
		_, err := r.dial()
		return err == nil
	})
}

func TestNAT_CountsALackOfSockets(t *testing.T) {
	r := newNATRig(t)
	r.connect()
	var limit unix.Rlimit
	pid := gateways(t)[0]
	must(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &limit))
	must(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}, nil))
	if _, err := r.dial(); err == nil {
		t.Error("connected without a socket")
	}
	must(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &limit, nil))
	r.wantRefusals("no-socket", 1)
}

func TestNAT_FreesTheSlotOfAHalfClosedConnectionThatBreaks(t *testing.T) {
	r := newNATRig(t)
	for range natShare - 2 {
		r.connect()
	}
	leavingGuest, idleServer := r.connect()
	idleGuest, leavingServer := r.connect()
	wantSlot := func(why string) {
		waittest.Until(t, patience, why, func() bool {
			_, err := r.dial()
			return err == nil
		})
	}

	must(t, leavingServer.CloseWrite())
	_, err := io.ReadAll(idleGuest)
	must(t, errors.Join(err, leavingServer.SetLinger(0), leavingServer.Close()))
	wantSlot("a slot after the server has gone")

	must(t, leavingGuest.Close())
	_, err = io.ReadAll(idleServer)
	must(t, err)
	say(t, idleServer, "?") // the guest resets this, as it would a probe later
	wantSlot("a slot after the guest has gone")
}
