package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/internal/machinetest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

func TestConnectGuest_IsResetWhenTheGatewayIsKilled(t *testing.T) {
	address := netip.MustParseAddrPort(machinetest.Address(t))
	r := newGatewayRig(t, subnet.Network{Outside: outside.Allow, Forwards: []subnet.Forward{{Listen: address.Port()}}})
	r.start()
	forwarded, err := net.Dial("tcp", address.String())
	must(t, err)
	clients := []net.Conn{limited(t, r.login()), limited(t, forwarded)}
	for _, c := range clients {
		say(t, c, "?")
		_, err := c.Read(make([]byte, 1))
		must(t, err)
	}
	must(t, syscall.Kill(gateways(t)[0], syscall.SIGKILL))
	for _, c := range clients {
		wantReset(t, c, "")
	}
}

// An agent of 78b78aa6 dials in this way.
func TestDialGuest_StaysAPlainSocket(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	c, err := r.DialGuest(t.Context(), "c", "g", echoPort)
	must(t, err)
	wantEcho(t, c, 1<<20)
}

// The listener says what a gateway of 78b78aa6 says. experiments/compat has the real one.
func TestConnectGuest_ThroughAnOlderGateway(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	socket, err := r.listenForAgent(r.cluster.Record(), r.network)
	must(t, err)
	l, err := net.FileListener(socket)
	must(t, errors.Join(err, socket.Close()))
	var serving sync.WaitGroup
	defer serving.Wait()
	defer func() { must(t, l.Close()) }()
	serving.Go(func() {
		for agent, err := l.Accept(); err == nil; agent, err = l.Accept() {
			request := make([]byte, 6)
			if _, err := io.ReadFull(agent, request); err == nil && string(request) == "\x0a\x4d\x00\x0a\x07\x00" {
				_, _ = agent.Write([]byte("\x00plain")) // the agent notices an error
			}
			_ = agent.Close()
		}
	})
	if got, err := io.ReadAll(limited(t, r.login())); string(got) != "plain" || err != nil {
		t.Errorf("read %q, %v", got, err)
	}
	_, err = r.Connect(t.Context(), &api.AttachTarget{Cluster: "c", Guest: "g", Port: echoPort, Udp: true})
	for _, err := range []error{err, r.inject(&api.Fault{Kind: "drop", Guests: []string{"host"}}, true)} {
		if fault.ClassOf(err) != fault.Mismatch {
			t.Errorf("%v, want a refusal of what the gateway does not know", err)
		}
	}
	r.collectRefusals(t.Context())
	if counts := r.Refusals("c", "10.77.0.10"); counts != nil {
		t.Errorf("refusals %v, want none", counts)
	}
}

// The listener offers frames, and connects to nothing.
func TestConnectGuest_UsesTheCollectedReport(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	socket, err := r.listenForAgent(r.cluster.Record(), r.network)
	must(t, err)
	l, err := net.FileListener(socket)
	must(t, errors.Join(err, socket.Close()))
	var serving sync.WaitGroup
	defer serving.Wait()
	defer func() { must(t, l.Close()) }()
	var reports atomic.Int32
	serving.Go(func() {
		for agent, err := l.Accept(); err == nil; agent, err = l.Accept() {
			answer := "\x00"
			if _, err := io.ReadFull(agent, make([]byte, 12)); errors.Is(err, io.EOF) {
				reports.Add(1)
				answer = `{"frames": true, "forwards": true}`
			}
			_, _ = io.WriteString(agent, answer) // the agent notices an error
			_ = agent.Close()
		}
	})
	waittest.Until(t, patience, "a report", func() bool {
		r.collectRefusals(t.Context())
		return r.refusalCounts()["c"]["net"].Frames
	})
	before := reports.Load()
	wantReset(t, limited(t, r.login()), "")
	if asked := reports.Load() - before; asked != 0 {
		t.Errorf("a connection has asked for %d reports", asked)
	}
}

// withSecondNetwork puts the guest on another network, with a guest called store. Its gateway does not run.
func (r *gatewayRig) withSecondNetwork() {
	second := subnet.Network{Name: "second", Prefix: netip.MustParsePrefix("10.78.0.0/16")}
	for i, name := range []string{"g", "store"} {
		second.Hosts = append(second.Hosts, subnet.Host{Guest: name, Address: subnet.Card(second.Prefix, i)})
	}
	must(r.t, r.cluster.Update(func(rec *journal.Cluster) { rec.Gateways = []subnet.Network{r.network, second} }))
}

func TestGateway_NamesGuestsOfOtherNetworks(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.withSecondNetwork()
	must(t, r.startGateway(t.Context(), r.cluster, r.network))
	resolver := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		server := inGuest("10.77.0.1:53")
		return gonet.DialUDP(r.guest, nil, &server, ipv4.ProtocolNumber)
	}}
	wantEcho(t, r.login(), 1) // a resolver does not wait long for a process to start
	if got, err := resolver.LookupHost(t.Context(), "store.fermata.internal."); fmt.Sprint(got) != "[10.78.0.11]" {
		t.Errorf("addresses %v, %v", got, err)
	}
}

// Under another name, an agent would replace the gateways of 78b78aa6, and so end their connections.
func TestControlSocket_KeepsItsName(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.withSecondNetwork()
	socket, err := r.listenForAgent(r.cluster.Record(), r.network)
	must(t, err)
	must(t, socket.Close())
	_, err = os.Stat(filepath.Join(r.gatewayDir("c"), "41b6c5288415b51f.sock"))
	must(t, err)
}
