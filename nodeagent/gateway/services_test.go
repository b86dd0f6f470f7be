package gateway

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"fermata/protocol/subnet"
)

var card = [6]byte{0x52, 0x54, 0, 0, 0, 1}

// recorder is a wire that keeps the latest frame.
type recorder struct {
	io.ReadCloser
	frame []byte
}

func (r *recorder) Write(b []byte) (int, error) {
	r.frame = bytes.Clone(b)
	return len(b), nil
}

func newGateway(t testing.TB, nat bool) (*Gateway, *recorder) {
	wire := &recorder{}
	g, err := New(Config{Wire: wire, Network: subnet.Network{
		Prefix: netip.MustParsePrefix("10.77.0.0/16"), MTU: 9000, NAT: nat,
		Hosts: []subnet.Host{{Guest: "g1", MAC: card, Address: netip.MustParseAddr("10.77.0.10")}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	g.link = newLink(g)
	return g, wire
}

func dhcpFrame(t testing.TB, from [6]byte, kind layers.DHCPMsgType, options ...layers.DHCPOption) []byte {
	out := gopacket.NewSerializeBuffer()
	err := gopacket.SerializeLayers(out, gopacket.SerializeOptions{FixLengths: true},
		&layers.Ethernet{SrcMAC: from[:], DstMAC: layers.EthernetBroadcast, EthernetType: layers.EthernetTypeIPv4},
		&layers.IPv4{Version: 4, Protocol: layers.IPProtocolUDP, SrcIP: net.IPv4zero, DstIP: net.IPv4bcast},
		&layers.UDP{SrcPort: dhcpClientPort, DstPort: dhcpServerPort},
		&layers.DHCPv4{
			Operation: layers.DHCPOpRequest, HardwareType: layers.LinkTypeEthernet, ClientHWAddr: from[:], Xid: 7,
			Options: append(options, layers.NewDHCPOption(layers.DHCPOptMessageType, []byte{byte(kind)})),
		})
	if err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func TestDHCP(t *testing.T) {
	wants := func(last byte) layers.DHCPOption {
		return layers.NewDHCPOption(layers.DHCPOptRequestIP, []byte{10, 77, 0, last})
	}
	otherServer := layers.NewDHCPOption(layers.DHCPOptServerID, []byte{10, 77, 0, 99})
	for name, c := range map[string]struct {
		request []byte
		nat     bool
		want    layers.DHCPMsgType
	}{
		"discover":        {dhcpFrame(t, card, layers.DHCPMsgTypeDiscover), false, layers.DHCPMsgTypeOffer},
		"request":         {dhcpFrame(t, card, layers.DHCPMsgTypeRequest, wants(10)), true, layers.DHCPMsgTypeAck},
		"another address": {dhcpFrame(t, card, layers.DHCPMsgTypeRequest, wants(11)), false, layers.DHCPMsgTypeNak},
		"another server":  {dhcpFrame(t, card, layers.DHCPMsgTypeRequest, wants(11), otherServer), false, 0},
		"another card":    {dhcpFrame(t, [6]byte{2}, layers.DHCPMsgTypeDiscover), false, 0},
	} {
		g, wire := newGateway(t, c.nat)
		g.receive(c.request)
		packet := gopacket.NewPacket(wire.frame, layers.LayerTypeEthernet, gopacket.Default)
		reply, answered := packet.Layer(layers.LayerTypeDHCPv4).(*layers.DHCPv4)
		if answered != (c.want != 0) {
			t.Errorf("%s: answered: %t", name, answered)
		}
		if !answered {
			continue
		}
		got := map[layers.DHCPOpt]string{}
		for _, o := range reply.Options {
			got[o.Type] = string(o.Data)
		}
		if got[layers.DHCPOptMessageType] != string([]byte{byte(c.want)}) || reply.Xid != 7 {
			t.Errorf("%s: %v, want %v", name, reply.Options, c.want)
		}
		if c.want != layers.DHCPMsgTypeNak && (reply.YourClientIP.String() != "10.77.0.10" ||
			got[layers.DHCPOptHostname] != "g1" || got[layers.DHCPOptLeaseTime] != "\xff\xff\xff\xff" ||
			got[layers.DHCPOptInterfaceMTU] != "\x23\x28" || (got[layers.DHCPOptRouter] != "") != c.nat) {
			t.Errorf("%s: lease of %s with %v", name, reply.YourClientIP, reply.Options)
		}
	}
}

func FuzzReceive(f *testing.F) {
	whole := dhcpFrame(f, card, layers.DHCPMsgTypeDiscover)
	for n := 0; n <= len(whole); n += 7 {
		f.Add(whole[:n])
	}
	g, wire := newGateway(f, true)
	f.Fuzz(func(t *testing.T, data []byte) {
		wire.frame = nil
		if g.receive(data); wire.frame != nil && [6]byte(wire.frame[6:]) != subnet.GatewayMAC() {
			t.Errorf("answer from another address: %x", wire.frame)
		}
	})
}
