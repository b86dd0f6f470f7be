package wire

import (
	"bytes"
	"net"
	"net/netip"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/internal/datagrams"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
	"fermata/protocol/injection"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

func (r *gatewayRig) forwarded(udp bool) halfCloser {
	r.t.Helper()
	c, err := r.Connect(r.t.Context(),
		&api.AttachTarget{Cluster: "c", Guest: "g", Port: echoPort, Forwarded: true, Udp: udp})
	must(r.t, err)
	return limited(r.t, c)
}

func (r *gatewayRig) inject(f *api.Fault, host bool) error {
	return r.BeginFault(&api.BeginFaultRequest{
		Cluster: "c", Epoch: 1, Id: "f", Fault: f, Host: host,
		Cards: []*api.GuestCard{{Guest: "g", Network: "net", Mac: r.network.Hosts[0].MAC[:]}},
	}, time.Now().Add(time.Hour))
}

func (r *gatewayRig) hitsOfHost(end bool) uint64 {
	s, err := r.ReadFault("c", "f", end)
	must(r.t, err)
	return s.GetGuestHits()[injection.Host]
}

func TestHostFault_StrikesForwardedPortsAndNoLogin(t *testing.T) {
	address, host := netip.MustParseAddrPort(machinetest.Address(t)), []string{injection.Host}
	r := newGatewayRig(t, subnet.Network{Outside: outside.Allow, Forwards: []subnet.Forward{{Listen: address.Port()}}})
	r.start()
	ofNode, err := net.Dial("tcp", address.String())
	must(t, err)
	for _, c := range []net.Conn{r.forwarded(false), limited(t, ofNode)} {
		for _, f := range []*api.Fault{{Guests: host}, {To: host}} {
			f.Kind, f.OneWay = injection.Hold, true
			must(t, r.inject(f, true))
			say(t, c, "?")
			waittest.Until(t, patience, "a hit", func() bool { return r.hitsOfHost(false) > 0 })
			wantEcho(t, r.login(), 1<<16)
			must(t, c.SetReadDeadline(time.Now().Add(10*time.Millisecond)))
			if _, err := c.Read(make([]byte, 1)); err == nil {
				t.Fatalf("a byte has passed %v", f)
			}
			r.hitsOfHost(true)
			_, err := limited(t, c).Read(make([]byte, 1))
			must(t, err)
		}
	}
}

func TestHostFault_NeedsTheName(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	for _, f := range []*api.Fault{{}, {Guests: []string{"g"}}, {Guests: []string{injection.Host}}} { // a guest's name
		f.Kind = injection.Drop
		must(t, r.inject(f, false))
		wantEcho(t, r.forwarded(false), 1<<16)
		r.hitsOfHost(true)
	}
}

// UDP repeats nothing, so only the alarm of the uplink can deliver an answer.
func TestHostFault_DelaysDatagrams(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	r.start()
	server, err := gonet.DialUDP(r.guest, &tcpip.FullAddress{Port: echoPort}, nil, ipv4.ProtocolNumber)
	must(t, err)
	limited(t, server)
	must(t, r.inject(&api.Fault{Kind: injection.Delay, Guests: []string{injection.Host}, DelayUs: 1000}, true))
	client, buf := datagrams.Stream{Bytes: r.forwarded(true)}, make([]byte, datagrams.MaxBytes)
	for _, sent := range [][]byte{{1}, {}, bytes.Repeat([]byte{2}, 20000)} {
		_, err := client.Write(sent)
		must(t, err)
		n, from, err := server.ReadFrom(buf)
		must(t, err)
		_, err = server.WriteTo(buf[:n], from)
		must(t, err)
		if n, err := client.Read(buf); err != nil || !bytes.Equal(buf[:n], sent) {
			t.Fatalf("got %d bytes back, %v; want %d", n, err, len(sent))
		}
	}
	if hits := r.hitsOfHost(true); hits != 6 {
		t.Errorf("%d hits, want one for each datagram", hits)
	}
}
