package impair

import (
	"bytes"
	"math/bits"
	"net"
	"slices"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"fermata/nodeagent/fabric/frame"
)

// shape describes a frame, which another implementation of the protocols builds. Its ports are 1000 and 2000.
type shape struct {
	protocol Protocol
	v6       bool
	tags     int
	options  bool // of IP and of TCP
}

func shapes() (all []shape) {
	for _, protocol := range []Protocol{TCP, UDP, ICMP} {
		for i := range 3 * 4 {
			all = append(all, shape{protocol: protocol, v6: i&1 != 0, options: i&2 != 0, tags: i / 4})
		}
	}
	return all
}

func serialize(t testing.TB, kind layers.EthernetType, tags int, upper ...gopacket.SerializableLayer) []byte {
	t.Helper()
	for _, tag := range []layers.EthernetType{layers.EthernetTypeDot1Q, layers.EthernetTypeQinQ}[:tags] {
		upper, kind = slices.Insert(upper, 0, gopacket.SerializableLayer(&layers.Dot1Q{VLANIdentifier: 5, Type: kind})), tag
	}
	address := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	all := append([]gopacket.SerializableLayer{
		&layers.Ethernet{SrcMAC: address, DstMAC: address, EthernetType: kind},
	}, upper...)
	b := gopacket.NewSerializeBuffer()
	err := gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, all...)
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func ipv4(next layers.IPProtocol) *layers.IPv4 {
	return &layers.IPv4{Version: 4, TTL: 9, Protocol: next, SrcIP: net.IP{192, 0, 2, 1}, DstIP: net.IP{192, 0, 2, 2}}
}

func ipv6(next layers.IPProtocol) *layers.IPv6 {
	return &layers.IPv6{Version: 6, NextHeader: next, SrcIP: net.ParseIP("2001:db8::1"), DstIP: net.ParseIP("2001:db8::2")}
}

func (s shape) build(t testing.TB, payload []byte) []byte {
	t.Helper()
	var upper []gopacket.SerializableLayer
	var next layers.IPProtocol
	switch {
	case s.protocol == TCP:
		tcp := &layers.TCP{SrcPort: 1000, DstPort: 2000}
		if s.options {
			tcp.Options = []layers.TCPOption{{OptionType: layers.TCPOptionKindMSS, OptionData: []byte{5, 180}}}
		}
		next, upper = layers.IPProtocolTCP, append(upper, tcp)
	case s.protocol == UDP:
		next, upper = layers.IPProtocolUDP, append(upper, &layers.UDP{SrcPort: 1000, DstPort: 2000})
	case s.v6:
		echo := &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(layers.ICMPv6TypeEchoRequest, 0)}
		next, upper = layers.IPProtocolICMPv6, append(upper, echo, &layers.ICMPv6Echo{})
	default:
		next, upper = layers.IPProtocolICMPv4, append(upper, &layers.ICMPv4{})
	}
	v4, v6 := ipv4(next), ipv6(next)
	kind, network, lower := layers.EthernetTypeIPv4, gopacket.NetworkLayer(v4), []gopacket.SerializableLayer{v4}
	if s.v6 {
		kind, network, lower = layers.EthernetTypeIPv6, v6, []gopacket.SerializableLayer{v6}
	}
	if s.options {
		v4.Options = []layers.IPv4Option{{OptionType: 148, OptionLength: 4, OptionData: []byte{0, 0}}}
	}
	if s.options && s.v6 { // 16 bytes of destination options, which are all padding
		v6.NextHeader = layers.IPProtocolIPv6Destination
		lower = append(lower, gopacket.Payload(append([]byte{byte(next), 1}, make([]byte, 14)...)))
	}
	if l, ok := upper[0].(interface {
		SetNetworkLayerForChecksum(gopacket.NetworkLayer) error
	}); ok {
		if err := l.SetNetworkLayerForChecksum(network); err != nil {
			t.Fatal(err)
		}
	}
	return serialize(t, kind, s.tags, append(slices.Concat(lower, upper), gopacket.Payload(payload))...)
}

func TestMatches_ProtocolAndPort(t *testing.T) {
	frames := map[shape][]byte{{protocol: ARP, tags: 1}: serialize(t, layers.EthernetTypeARP, 1, gopacket.Payload("who"))}
	for _, s := range shapes() {
		frames[s] = s.build(t, []byte("payload"))
	}
	for s, data := range frames {
		for _, protocol := range []Protocol{"", TCP, UDP, ICMP, ARP} {
			for _, port := range []uint16{0, 1000, 2000, 3000} {
				hasPort := port == 0 || port != 3000 && (s.protocol == TCP || s.protocol == UDP)
				want := hasPort && (protocol == "" || protocol == s.protocol)
				if got := new(Progress).matches(&Rule{Protocol: protocol, Port: port}, data); got != want {
					t.Errorf("%+v matches protocol %q and port %d: %t, want %t", s, protocol, port, got, want)
				}
			}
		}
	}
}

// fragment returns fragment n of three of a UDP datagram. Each begins with what looks like a header with the port.
func fragment(t testing.TB, v6 bool, id uint16, n int, port byte) []byte {
	payload, more := gopacket.Payload{0, port, 0, port, 0, 48, 1, 1, 9, 9, 9, 9, 9, 9, 9, 9}, n < 2
	if v6 {
		header := &layers.IPv6Fragment{
			NextHeader: layers.IPProtocolUDP, FragmentOffset: uint16(2 * n), MoreFragments: more, Identification: uint32(id),
		}
		return serialize(t, layers.EthernetTypeIPv6, 0, ipv6(layers.IPProtocolIPv6Fragment), header, payload)
	}
	header := ipv4(layers.IPProtocolUDP)
	if header.Id, header.FragOffset = id, uint16(2*n); more {
		header.Flags = layers.IPv4MoreFragments
	}
	return serialize(t, layers.EthernetTypeIPv4, 0, header, payload)
}

func TestMatches_FragmentsFollowTheirFirst(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		var p Progress
		rule := &Rule{Protocol: UDP, Port: 53}
		for n, ports := range [][2]byte{{53, 7}, {7, 53}, {7, 53}} {
			ours, other := fragment(t, v6, 1, n, ports[0]), fragment(t, v6, 2, n, ports[1])
			if !p.matches(rule, ours) || p.matches(rule, other) || !p.matches(&Rule{Protocol: UDP}, other) {
				t.Errorf("IPv6 %t: fragment %d does not match as its datagram does", v6, n)
			}
			if got := p.matches(&Rule{Action: Corrupt}, ours); got != (n == 0) {
				t.Errorf("IPv6 %t: fragment %d can be corrupted: %t", v6, n, got)
			}
		}
		if len(p.Fragmented) != 0 {
			t.Errorf("IPv6 %t: %v are remembered after their last fragments", v6, p.Fragmented)
		}
		for id := range uint16(2 * maxFragmented) {
			p.matches(rule, fragment(t, v6, id, 0, 53))
		}
		if len(p.Fragmented) != maxFragmented {
			t.Errorf("IPv6 %t: %d datagrams are remembered, want %d", v6, len(p.Fragmented), maxFragmented)
		}
	}
}

// A corrupted frame must equal the one that its sender would have built from the damaged payload.
func TestCorrupted_PassesChecksums(t *testing.T) {
	payload := []byte{0, 0xff, 0x55, 0x80, 1} // short enough for padding
	for _, s := range shapes() {
		data := s.build(t, payload)
		for bit := range 2 * 8 * len(payload) {
			damaged := bytes.Clone(payload)
			damaged[bit/8%len(payload)] ^= 1 << (bit % 8)
			if got, want := corrupted(data, uint64(bit)), s.build(t, damaged); !bytes.Equal(got, want) {
				t.Fatalf("%+v, bit %d:\n%x, want\n%x", s, bit, got, want)
			}
		}
		if new(Progress).matches(&Rule{Action: Corrupt}, s.build(t, nil)) {
			t.Errorf("%+v: a frame without a payload can be corrupted", s)
		}
	}
}

func TestCorrupted_AddsNoChecksumToUDP(t *testing.T) {
	const checksumAt = frame.Min + 20 + 6
	data := shape{protocol: UDP}.build(t, []byte("payload"))
	data[checksumAt], data[checksumAt+1] = 0, 0
	if got := corrupted(data, 3); be16(got, checksumAt) != 0 || bytes.Equal(got, data) {
		t.Errorf("%x became %x, want another payload and no checksum", data, got)
	}
}

// FuzzCorrupted checks that any frame loses one bit and at most its checksum. Its seeds end at every byte.
func FuzzCorrupted(f *testing.F) {
	for _, data := range [][]byte{
		shape{TCP, false, 1, true}.build(f, []byte("x")), shape{UDP, true, 2, true}.build(f, []byte("x")),
		fragment(f, true, 1, 0, 53),
	} {
		for n := frame.Min; n <= len(data); n++ {
			f.Add(data[:n], uint64(n))
		}
	}
	f.Fuzz(func(t *testing.T, data []byte, random uint64) {
		if len(data) < frame.Min {
			return
		}
		new(Progress).matches(&Rule{Port: 53}, data)
		if !new(Progress).matches(&Rule{Action: Corrupt}, data) {
			return
		}
		flipped, checksumAt := 0, parse(data).checksumAt
		for i, b := range corrupted(data, random) {
			if checksumAt == 0 || i != checksumAt && i != checksumAt+1 {
				flipped += bits.OnesCount8(b ^ data[i])
			}
		}
		if flipped != 1 {
			t.Errorf("%d bits were flipped, want 1", flipped)
		}
	})
}
