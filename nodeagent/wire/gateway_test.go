package wire

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/internal/machinetest"
	"fermata/nodeagent/gateway"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

type halfCloser interface {
	net.Conn
	CloseWrite() error
}

// wantEcho sends random bytes and their end, wants both back, and closes the connection.
func wantEcho(t *testing.T, c halfCloser, size int) {
	t.Helper()
	sent := make([]byte, size)
	_, _ = rand.Read(sent) // it never fails
	must(t, c.SetDeadline(time.Now().Add(patience)))
	written := make(chan error, 1)
	go func() {
		_, err := c.Write(sent)
		written <- errors.Join(err, c.CloseWrite())
	}()
	got, err := io.ReadAll(c)
	must(t, errors.Join(err, <-written, c.Close()))
	if !bytes.Equal(got, sent) {
		t.Fatalf("got %d bytes back that differ from the %d that were sent", len(got), size)
	}
}

func (r *gatewayRig) login() halfCloser {
	r.t.Helper()
	c, err := r.ConnectGuest(r.t.Context(), "c", "g", echoPort)
	must(r.t, err)
	return c
}

func TestDialGuest_IsExemptFromPolicyAndFence(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{Outside: outside.Drop})
	r.fenced.Store(true)
	r.start()
	wantEcho(t, r.login(), 8<<20)
	_, err := r.ConnectGuest(t.Context(), "c", "g", 22)
	if !errors.Is(err, gateway.ErrRefused) || fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("connect to a closed port: %v, want a refusal of class unavailable", err)
	}
}

func TestDialGuest_WithLongFrames(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{MTU: 65520})
	r.start()
	wantEcho(t, r.login(), 8<<20)
}

func TestDialGuest_SurvivesACut(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	c := r.login()
	must(t, r.Plane.BeginCut("c", 2, []string{"n1"}, patience))
	_, err := r.Plane.Gate(t.Context(), "c", "g", patience)
	must(t, err)
	before := r.counters().Received
	_, err = io.WriteString(c, "in flight")
	must(t, err)
	waittest.Until(t, patience, "the frame to reach the switch", func() bool { return r.counters().Received > before })
	must(t, r.Plane.PassCut(t.Context(), "c", 2, "g"))
	must(t, errors.Join(r.Plane.Ungate("c", "g"), r.Plane.SendMarkers(t.Context(), "c", 2)))
	must(t, r.Plane.WaitMarkers(t.Context(), "c", 2))
	r.Plane.EndCut("c", 2)
	must(t, c.CloseWrite())
	if got, err := io.ReadAll(c); string(got) != "in flight" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	must(t, c.Close())
}

func TestGateway_NamesGuests(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	resolver := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		server := inGuest("10.77.0.1:53")
		return gonet.DialUDP(r.guest, nil, &server, ipv4.ProtocolNumber)
	}}
	wantEcho(t, r.login(), 1) // a resolver does not wait long for a process to start
	if got, err := resolver.LookupHost(t.Context(), "G.fermata.internal."); fmt.Sprint(got) != "[10.77.0.10]" {
		t.Errorf("addresses %v, %v", got, err)
	}
	if got, err := resolver.LookupAddr(t.Context(), "10.77.0.10"); fmt.Sprint(got) != "[g.fermata.internal.]" {
		t.Errorf("names %v, %v", got, err)
	}
}

// A gateway that reads nothing must hold up nobody, and a dead one must come back.
func TestGateway_StoppedThenKilled(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	wantEcho(t, r.login(), 1)
	pid := gateways(t)[0]
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	kill := func() { _ = syscall.Kill(pid, syscall.SIGKILL) } // the test notices if it fails
	stopKill := context.AfterFunc(t.Context(), kill)
	own := subnet.GatewayMAC()
	junk := append(append(append(own[:], r.network.Hosts[0].MAC[:]...), 0x08, 0x06), make([]byte, 60000)...)
	const frames = 1000
	before := r.counters()
	for range frames {
		_, err := r.card.Write(junk)
		must(t, err)
	}
	waittest.Until(t, patience, "the switch to drop what does not fit", func() bool {
		now := r.counters()
		return now.Dropped.Device > 0 && now.Sent+now.Dropped.Device >= before.Sent+frames
	})
	stopKill()
	kill()
	waittest.Until(t, patience, "a new gateway", func() bool {
		must(t, r.reviveGateways(t.Context(), r.cluster))
		now := gateways(t)
		return len(now) == 1 && now[0] != pid
	})
	wantEcho(t, r.login(), 1)
	pid = gateways(t)[0]
	must(t, r.reviveGateways(t.Context(), r.cluster))
	if now := gateways(t); len(now) != 1 || now[0] != pid {
		t.Errorf("gateways %v, want %d to be left alone", now, pid)
	}
}

func TestGateway_RunsWithoutPrivileges(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	r := newGatewayRig(t, subnet.Network{})
	r.Gateways.UID, r.Gateways.GID = 65534, 65534
	r.start()
	wantEcho(t, r.login(), 1)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", gateways(t)[0]))
	must(t, err)
	for _, want := range []string{"Uid:\t65534\t65534\t65534", "CapEff:\t0000000000000000"} {
		if !strings.Contains(string(status), want) {
			t.Errorf("no %q in\n%s", want, status)
		}
	}
}

func TestGateway_ForwardedPortObeysPolicyAndFence(t *testing.T) {
	taken, err := net.Listen("tcp", machinetest.Address(t))
	must(t, err)
	address := taken.Addr().(*net.TCPAddr)
	forwards := []subnet.Forward{{Listen: uint16(address.Port)}}
	r := newGatewayRig(t, subnet.Network{Outside: outside.Hold, Forwards: forwards})
	err = r.CheckGateways(&api.CreateGuestsRequest{Cluster: "other", Gateways: []*api.Gateway{{
		Subnet: "10.77.0.0/16", Outside: api.Outside_OUTSIDE_ALLOW,
		Hosts:    []*api.GatewayHost{{Guest: "g", Mac: "52:54:00:00:00:01", Address: "10.77.0.10"}},
		Forwards: []*api.GatewayForward{{Guest: "g", Port: 80, Listen: uint32(address.Port)}},
	}}})
	if !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("check a port that is in use: %v", err)
	}
	must(t, taken.Close())
	r.start()
	r.start() // the successor gets the port
	c, err := net.DialTCP("tcp", nil, address)
	must(t, err)
	waittest.Until(t, patience, "the guest's answer to be held", func() bool { return r.counters().Waiting > 0 })
	r.fenced.Store(true)
	r.Plane.Durable("c", 2)
	if dropped := r.counters().Dropped.Policy; dropped == 0 {
		t.Error("held frames have left a fenced cluster")
	}
	r.fenced.Store(false)
	wantEcho(t, c, 1<<20)
}

func TestGatewaysOf_NATNeedsTheSite(t *testing.T) {
	w := &Wire{Config: Config{Host: newHost(t)}}
	req := &api.CreateGuestsRequest{
		Guests:   []*api.GuestSpec{{Job: &api.Job{Id: "7"}}},
		Gateways: []*api.Gateway{{Subnet: "10.77.0.0/16", Outside: api.Outside_OUTSIDE_ALLOW, Nat: true}},
	}
	for _, lacking := range []string{"nat_allow", "nat_for_jobs"} {
		if _, err := w.GatewaysOf(req); fault.ClassOf(err) != fault.Denied || !strings.Contains(err.Error(), lacking) {
			t.Errorf("%v, want a refusal that names %s", err, lacking)
		}
		w.Gateways.Site.NATAllow = []string{"192.0.2.0/24"}
	}
	w.Gateways.Site.NATForJobs = true
	_, err := w.GatewaysOf(req)
	must(t, err)
}

func TestGatewaysOf_NATIfOfferedFollowsTheSite(t *testing.T) {
	w := &Wire{Config: Config{Host: newHost(t)}}
	req := &api.CreateGuestsRequest{Gateways: []*api.Gateway{
		{Subnet: "10.77.0.0/16", Outside: api.Outside_OUTSIDE_ALLOW, Nat: true, NatIfOffered: true},
	}}
	for _, allowed := range [][]string{nil, {"192.0.2.0/24"}} {
		w.Gateways.Site.NATAllow = allowed
		if got, err := w.GatewaysOf(req); err != nil || got[0].NAT != (allowed != nil) {
			t.Errorf("with nat_allow %v: %v, %v", allowed, got, err)
		}
	}
}

// inNewNamespace runs work on a thread in a new network namespace. Sockets and processes that it makes stay there.
func inNewNamespace(t *testing.T, work func()) {
	runtime.LockOSThread() // if the test fails here, the thread ends with it
	before, err := netns.Get()
	must(t, err)
	made, err := netns.New()
	must(t, err)
	work()
	must(t, errors.Join(netns.Set(before), before.Close(), made.Close()))
	runtime.UnlockOSThread()
}

func raise(t *testing.T, device string, addresses ...string) {
	link, err := netlink.LinkByName(device)
	must(t, err)
	for _, text := range addresses {
		a, err := netlink.ParseAddr(text)
		must(t, err)
		must(t, netlink.AddrAdd(link, a))
	}
	must(t, netlink.LinkSetUp(link))
}

// startBetweenNamespaces gives the node (192.0.2.1) and a server (192.0.2.2 and .200) a namespace each, with nothing
// but a cable between them. It calls a function in each, and starts the gateway on the node.
func (r *gatewayRig) startBetweenNamespaces(onServer, onNode func()) {
	t := r.t
	inNewNamespace(t, func() {
		node, err := netns.Get()
		must(t, err)
		inNewNamespace(t, func() {
			cable := &netlink.Veth{
				LinkAttrs: netlink.LinkAttrs{Name: "server"}, PeerName: "node", PeerNamespace: netlink.NsFd(node),
			}
			must(t, errors.Join(netlink.LinkAdd(cable), node.Close()))
			raise(t, "server", "192.0.2.2/24", "192.0.2.200/24")
			onServer()
		})
		raise(t, "lo")
		raise(t, "node", "192.0.2.1/24")
		onNode()
		r.start()
	})
}

// Every destination has a listener, so a refusal is the gateway's.
func TestGateway_NATReachesOnlyWhatTheSiteAllows(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	r := newGatewayRig(t, subnet.Network{NAT: true, Outside: outside.Allow})
	r.Gateways.Site.NATAllow = []string{"192.0.2.0/25:7"}
	serve := func(address string) {
		l, err := net.Listen("tcp4", address)
		must(t, err)
		go echo(l)
		t.Cleanup(func() { must(t, l.Close()) })
	}
	var datagrams net.PacketConn
	r.startBetweenNamespaces(func() {
		serve(":7")
		serve(":8")
		var err error
		datagrams, err = net.ListenPacket("udp4", "192.0.2.2:7")
		must(t, err)
	}, func() { serve(":7") })
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	dial := func(to string) (*gonet.TCPConn, error) {
		return gonet.DialContextTCP(ctx, r.guest, inGuest(to), ipv4.ProtocolNumber)
	}
	c, err := dial("192.0.2.2:7")
	must(t, err)
	wantEcho(t, c, 1<<20)
	for _, to := range []string{"192.0.2.2:8", "192.0.2.200:7", "192.0.2.1:7", "10.77.0.1:7"} {
		if _, err := dial(to); err == nil || !strings.Contains(err.Error(), "refused") {
			t.Errorf("connect to %s: %v, want a refusal", to, err)
		}
	}
	r.wantRefusals("not-allowed", 3)

	server, buf := inGuest("192.0.2.2:7"), make([]byte, 16)
	client, err := gonet.DialUDP(r.guest, nil, &server, ipv4.ProtocolNumber)
	must(t, err)
	must(t, errors.Join(client.SetDeadline(time.Now().Add(patience)), datagrams.SetDeadline(time.Now().Add(patience))))
	_, err = io.WriteString(client, "ping")
	must(t, err)
	n, from, err := datagrams.ReadFrom(buf)
	must(t, err)
	_, err = datagrams.WriteTo(bytes.ToUpper(buf[:n]), from)
	must(t, errors.Join(err, datagrams.Close()))
	if n, err = client.Read(buf); string(buf[:n]) != "PING" || !strings.HasPrefix(from.String(), "192.0.2.1:") {
		t.Errorf("answer %q, %v, to a datagram from %s", buf[:n], err, from)
	}
}
