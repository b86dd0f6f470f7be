package impair

import (
	"bytes"
	"encoding/binary"
	"slices"

	"fermata/nodeagent/fabric/frame"
)

// Protocol is a protocol by which a rule selects frames.
type Protocol string

// The protocols. TCP, UDP and ICMP may run over IPv4 or IPv6. All may have VLAN tags.
const (
	TCP  Protocol = "tcp"
	UDP  Protocol = "udp"
	ICMP Protocol = "icmp"
	ARP  Protocol = "arp"
)

// EtherTypes, and the numbers of protocols and of IPv6 extension headers, as IANA lists them.
const (
	etherIPv4       = 0x0800
	etherARP        = 0x0806
	etherVLAN       = 0x8100
	etherIPv6       = 0x86dd
	etherServiceTag = 0x88a8

	ipHopByHop    = 0
	ipICMP        = 1
	ipTCP         = 6
	ipUDP         = 17
	ipRouting     = 43
	ipFragment    = 44
	ipAuth        = 51
	ipICMPv6      = 58
	ipDestination = 60
)

// packet describes the headers of a frame. Guests choose its bytes, so any header may be cut short or may lie.
type packet struct {
	protocol   Protocol // empty: another one
	hasPorts   bool
	ports      [2]uint16
	begin, end int // offsets of the payload behind the last known header
	checksumAt int // offset of a checksum that covers the payload; 0: there is none

	id          uint32 // of a fragmented datagram
	later, more bool   // other fragments come before and after this one
}

func be16(b []byte, at int) uint16 { return binary.BigEndian.Uint16(b[at:]) }

// parse reads the headers of a frame of at least frame.Min bytes.
func parse(b []byte) packet {
	p := packet{begin: frame.Min, end: len(b)}
	kind := be16(b, p.begin-2)
	for (kind == etherVLAN || kind == etherServiceTag) && p.has(4) {
		p.begin += 4
		kind = be16(b, p.begin-2)
	}
	switch {
	case kind == etherARP:
		p.protocol = ARP
	case kind == etherIPv4 && p.has(20):
		p.ipv4(b)
	case kind == etherIPv6 && p.has(40):
		p.ipv6(b)
	}
	return p
}

func (p *packet) has(n int) bool { return p.begin+n <= p.end }

// ipv4 reads the header of RFC 791.
func (p *packet) ipv4(b []byte) {
	h := b[p.begin:]
	length, total, fragment := int(h[0]&0xf)*4, int(be16(h, 2)), be16(h, 6)
	if length < 20 || total < length || !p.has(length) {
		return
	}
	p.id, p.later, p.more = uint32(be16(h, 4)), fragment&0x1fff != 0, fragment&0x2000 != 0
	p.begin, p.end = p.begin+length, min(p.end, p.begin+total) // Ethernet pads short frames
	p.transport(b, h[9])
}

// ipv6 reads the headers of RFC 8200 and RFC 4302.
func (p *packet) ipv6(b []byte) {
	next := b[p.begin+6]
	p.begin, p.end = p.begin+40, min(p.end, p.begin+40+int(be16(b, p.begin+4)))
	for !p.later && p.has(8) {
		h, length := b[p.begin:], 8
		switch next {
		case ipHopByHop, ipRouting, ipDestination:
			length += 8 * int(h[1])
		case ipAuth:
			length += 4 * int(h[1])
		case ipFragment:
			p.id, p.later, p.more = binary.BigEndian.Uint32(h[4:]), be16(h, 2)>>3 != 0, h[3]&1 != 0
		default:
			p.transport(b, next)
			return
		}
		next, p.begin = h[0], min(p.end, p.begin+length)
	}
	p.transport(b, next)
}

// transport reads the headers of RFC 9293, RFC 768, RFC 792 and RFC 4443.
func (p *packet) transport(b []byte, number byte) {
	var length, checksumAt int
	switch number {
	case ipTCP:
		p.protocol, length, checksumAt = TCP, 20, 16
		if p.has(length) {
			length = max(length, int(b[p.begin+12]>>4)*4)
		}
	case ipUDP:
		p.protocol, length, checksumAt = UDP, 8, 6
	case ipICMP, ipICMPv6:
		p.protocol, length, checksumAt = ICMP, 8, 2
	default:
		return
	}
	if p.later {
		return
	}
	if p.protocol != ICMP && p.has(4) {
		p.hasPorts, p.ports = true, [2]uint16{be16(b, p.begin), be16(b, p.begin+2)}
	}
	p.checksumAt, p.begin = p.begin+checksumAt, min(p.end, p.begin+length)
}

// maxFragmented bounds the fragmented datagrams that a link follows at a time. Each processor of a guest sends the
// fragments of one datagram in a row.
const maxFragmented = 64

// matches reports whether a frame of the link has the rule's protocol and port, and can be hit.
func (p *Progress) matches(r *Rule, data []byte) bool {
	if r.Protocol == "" && r.Port == 0 && r.Action != Corrupt {
		return true
	}
	pk := parse(data)
	switch {
	case r.Protocol != "" && r.Protocol != pk.protocol:
		return false
	case r.Action == Corrupt && (pk.later || !pk.has(1)): // only the first fragment has the checksum
		return false
	}
	return r.Port == 0 || p.hasPort(&pk, r.Port)
}

// hasPort reports whether a packet is from or to a port. Only the first fragment of a datagram has ports. The others
// match if it has.
func (p *Progress) hasPort(pk *packet, port uint16) bool {
	match := pk.hasPorts && slices.Contains(pk.ports[:], port)
	if pk.protocol != TCP && pk.protocol != UDP || !pk.later && !pk.more {
		return match
	}
	if i := slices.Index(p.Fragmented, pk.id); i >= 0 {
		match = match || pk.later
		p.Fragmented = slices.Delete(p.Fragmented, i, i+1)
	}
	if match && pk.more {
		if len(p.Fragmented) == maxFragmented {
			p.Fragmented = slices.Delete(p.Fragmented, 0, 1)
		}
		p.Fragmented = append(p.Fragmented, pk.id)
	}
	return match
}

// corrupted returns a copy of a frame in which one bit of the payload is flipped.
//
// Cards on the fabric have no offloads, so a guest verifies every checksum. It would discard the frame, and the fault
// would only be another way to drop it. corrupted therefore adjusts the checksum, and the damage reaches the program.
//
// Preconditions: the frame has a payload.
func corrupted(data []byte, random uint64) []byte {
	p, b := parse(data), bytes.Clone(data)
	bit := int(random % uint64(8*(p.end-p.begin)))
	at := p.begin + bit/8
	b[at] ^= 1 << (bit % 8)
	if p.checksumAt == 0 || p.protocol == UDP && be16(b, p.checksumAt) == 0 { // UDP may do without
		return b
	}
	before, after := uint16(data[at]), uint16(b[at])
	if (at-p.checksumAt)%2 == 0 {
		before, after = before<<8, after<<8
	}
	sum := uint32(^be16(b, p.checksumAt)) + uint32(^before) + uint32(after) // RFC 1624, equation 3
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	checksum := ^uint16(sum)
	if checksum == 0 && p.protocol == UDP {
		checksum = 0xffff
	}
	binary.BigEndian.PutUint16(b[p.checksumAt:], checksum)
	return b
}
