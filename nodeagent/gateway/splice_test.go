package gateway

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/faketime"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"fermata/internal/tcpend"
	"fermata/nodeagent/internal/gatewayctl"
	"fermata/protocol/wait/waittest"
)

type end = tcpend.End

func newClosedRig(t *testing.T, clock tcpip.Clock) *rig {
	return newRig(t, Config{Network: network("10.77.0.0/16", false, "g1")}, clock)
}

// ways lead to the guest's service.
var ways = map[string]func(*rig) end{"login": (*rig).login, "forwarded port": (*rig).forwarded}

func (r *rig) login() end {
	control := r.control()
	_, err := io.WriteString(control, gatewayctl.Framed)
	must(r.t, errors.Join(err, Dial(r.t.Context(), control, r.cfg.Network.Forwards[0].To)))
	return gatewayctl.NewConn(control)
}

func (r *rig) forwarded() end {
	conn, err := net.DialTCP("tcp", nil, r.cfg.Forwards[0].Addr().(*net.TCPAddr))
	must(r.t, err)
	return tcpend.New(limited(r.t, conn))
}

// open returns both ends of a new connection to the guest's service.
func (r *rig) open(way func(*rig) end) (client end, guest *guestConn) {
	r.t.Helper()
	listener, failure := r.guest.Load().NewEndpoint(tcp.ProtocolNumber, ipv4.ProtocolNumber, new(waiter.Queue))
	must(r.t, asError(failure))
	defer listener.Close()
	listener.SocketOptions().SetReuseAddress(true)
	must(r.t, errors.Join(asError(listener.Bind(tcpip.FullAddress{Port: servicePort})), asError(listener.Listen(1))))
	client = way(r)
	waittest.Until(r.t, patience, "the guest to accept", func() bool {
		endpoint, events, failure := listener.Accept(nil)
		if failure == nil {
			guest = limited(r.t, newGuestConn(events, endpoint, false))
		}
		return failure == nil
	})
	return client, guest
}

func isReset(err error) bool { return err != nil && strings.Contains(err.Error(), "connection reset") }

// lastWords is more than the buffers of a connection in the gateway take.
const lastWords = 3 * window

// wantLastWords has one end send data and reset, and wants the other to get both.
func wantLastWords(t *testing.T, to, from end) {
	t.Helper()
	gone := make(chan error, 1)
	go func() {
		_, err := from.Write(make([]byte, lastWords))
		from.Flush(t.Context())
		gone <- errors.Join(err, from.Close())
	}()
	if got, err := io.Copy(io.Discard, to); got != lastWords || !isReset(err) {
		t.Errorf("read %d bytes, %v; want %d, and a reset", got, err, lastWords)
	}
	must(t, <-gone)
}

func TestSplice_PassesOnAResetAfterItsData(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			r := newClosedRig(t, nil)
			client, guest := r.open(way)
			wantLastWords(t, client, guest)
			client, guest = r.open(way)
			wantLastWords(t, guest, client)
		})
	}
}

// Here the gateway's write meets the reset first, as when a server turns down an upload.
func TestSplice_PassesOnAResetToASender(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			client, guest := newClosedRig(t, nil).open(way)
			refused := make(chan struct{})
			go func() {
				defer close(refused)
				for err := error(nil); err == nil; {
					_, err = client.Write(make([]byte, spliceBytes))
				}
			}()
			wantLastWords(t, client, guest)
			<-refused
		})
	}
}

func TestSplice_KeepsOrdinaryEnds(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			r := newClosedRig(t, nil)
			for _, guestFirst := range []bool{false, true} {
				var first, second end
				if first, second = r.open(way); guestFirst {
					first, second = second, first
				}
				must(t, first.CloseWrite())
				_, err := io.ReadAll(second)
				must(t, err)
				gone := make(chan error, 1)
				go func() {
					_, err := second.Write(make([]byte, lastWords))
					gone <- errors.Join(err, second.CloseWrite(), second.Close())
				}()
				if got, err := io.Copy(io.Discard, first); got != lastWords || err != nil {
					t.Errorf("read %d bytes, %v; want %d, and their end", got, err, lastWords)
				}
				must(t, <-gone)
			}
		})
	}
}

func TestSplice_ResetsClientsWhenTheGatewayEnds(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			r := newClosedRig(t, nil)
			client, guest := r.open(way)
			wantPassage(t, client, guest)
			must(t, r.wire.Close())
			if _, err := io.ReadAll(client); !isReset(err) {
				t.Errorf("read: %v, want a reset", err)
			}
		})
	}
}

func TestForward_ResetsAClientWhomTheGuestRefuses(t *testing.T) {
	conn, err := net.Dial("tcp", newClosedRig(t, nil).cfg.Forwards[0].Addr().String())
	if err == nil { // the reset may be that quick
		_, err = io.ReadAll(limited(t, conn))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v, want a reset", err)
	}
}

func TestGuestConn_KnowsOfAResetThatAWriteHasMet(t *testing.T) {
	client, guest := newClosedRig(t, nil).open((*rig).login)
	err := client.Close()
	for err == nil {
		_, err = io.WriteString(guest, "anybody there?")
	}
	if _, err := io.ReadAll(guest); !isReset(err) {
		t.Errorf("read: %v, want a reset", err)
	}
}

// The gateway's clock moves only when the test says so.
func TestProbes_FindARebootedGuest(t *testing.T) {
	for name, within := range map[string]time.Duration{"login": 5 * time.Second, "forwarded port": time.Minute} {
		t.Run(name, func(t *testing.T) {
			clock := faketime.NewManualClock()
			r := newClosedRig(t, clock)
			client, guest := r.open(ways[name])
			wantPassage(t, client, guest)
			r.boot()
			clock.Advance(within)
			if _, err := io.ReadAll(client); !isReset(err) {
				t.Errorf("read: %v, want a reset", err)
			}
		})
	}
}

func TestProbes_FindAGuestThatHasGoneAfterItsOutput(t *testing.T) {
	clock := faketime.NewManualClock()
	r := newClosedRig(t, clock)
	client, guest := r.open((*rig).login)
	must(t, guest.CloseWrite())
	_, err := io.ReadAll(client)
	must(t, err)
	r.boot()
	clock.Advance(loginProbe)
	_ = client.Wait() // the write tells the end from the deadline
	if _, err := io.WriteString(client, "?"); !errors.Is(err, syscall.EPIPE) {
		t.Errorf("write: %v, want %v", err, syscall.EPIPE)
	}
}

func TestProbes_LetALoginOutlastAnyPause(t *testing.T) {
	clock := faketime.NewManualClock()
	r := newClosedRig(t, clock)
	idle, idleGuest := r.open((*rig).login)
	typing, typingGuest := r.open((*rig).login)
	wantPassage(t, idle, idleGuest)
	wantPassage(t, typing, typingGuest)
	r.paused.Store(true)
	_, err := io.WriteString(typing, "x")
	must(t, err)
	waittest.Until(t, patience, "the gateway to send the key again", func() bool {
		clock.Advance(time.Second)
		return r.stack.Stats().TCP.Retransmits.Value() > 0
	})
	clock.Advance(3 * outsidePatience)
	r.paused.Store(false)
	clock.Advance(tcp.MaxRTO)
	_, err = io.ReadFull(typingGuest, make([]byte, 1))
	must(t, err)
	wantPassage(t, idleGuest, idle)
	wantPassage(t, typing, typingGuest)
}

func TestProbes_GiveUpAForwardedPortOnlyAfterADay(t *testing.T) {
	clock := faketime.NewManualClock()
	r := newClosedRig(t, clock)
	idle, idleGuest := r.open((*rig).forwarded)
	sending, sendingGuest := r.open((*rig).forwarded)
	wantPassage(t, idle, idleGuest)
	wantPassage(t, sending, sendingGuest)
	r.paused.Store(true)
	clock.Advance(3 * time.Hour) // as between two checkpoints, if the guest's answers are held
	r.paused.Store(false)
	wantPassage(t, idleGuest, idle)
	wantPassage(t, sendingGuest, sending)

	r.paused.Store(true)
	_, err := io.WriteString(sending, "x")
	must(t, err)
	waittest.Until(t, patience, "the gateway to give up both", func() bool {
		clock.Advance(time.Hour)
		return r.stack.Stats().TCP.EstablishedTimedout.Value() == 2
	})
	if _, err := io.ReadAll(sending); !isReset(err) {
		t.Errorf("read: %v, want a reset", err)
	}
}

func TestSplice_KeepsTheLastWordsForAPausedGuest(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			clock := faketime.NewManualClock()
			r := newClosedRig(t, clock)
			client, guest := r.open(way)
			wantPassage(t, client, guest)
			r.paused.Store(true)
			_, err := io.WriteString(client, "last words")
			client.Flush(t.Context())
			must(t, errors.Join(err, client.Close()))
			waittest.Until(t, patience, "the gateway to send them again", func() bool {
				clock.Advance(time.Second)
				return r.stack.Stats().TCP.Retransmits.Value() > 0
			})
			clock.Advance(3 * time.Hour)
			r.paused.Store(false)
			clock.Advance(tcp.MaxRTO)
			if got, err := io.ReadAll(guest); string(got) != "last words" || !isReset(err) {
				t.Errorf("read %q, %v; want the last words, and a reset", got, err)
			}
		})
	}
}
