// Package offload does the work that a packet from a tap has left to the network card: it completes checksums, and
// segments TCP. The result is the frames that a wire would carry.
package offload

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// HeaderBytes is the size of struct virtio_net_hdr (linux/virtio_net.h), with which each packet begins.
const HeaderBytes = 10

// minSegment is the least payload of a segment that Linux sends (TCP_MIN_GSO_SIZE in net/tcp.h), and maxHeaders is more
// than its headers take. They bound the memory for one packet of a guest.
const minSegment, maxHeaders = 8, 512

// Splitter has the memory for the frames of one packet. The zero value is ready.
type Splitter struct {
	memory []byte
	frames [][]byte
}

// Split returns the frames of a packet whose first skip bytes are its virtio-net header. It may change the packet, and
// the frames are valid until the next call. What the header asks for is left undone if it does not fit the packet.
func (s *Splitter) Split(packet []byte, skip int) [][]byte {
	if skip < HeaderBytes || len(packet) < skip+header.EthernetMinimumSize {
		return nil
	}
	number := func(at int) int { return int(binary.LittleEndian.Uint16(packet[at:])) }
	frame, kind, size := packet[skip:], packet[1]&^unix.VIRTIO_NET_HDR_GSO_ECN, number(4)
	start, field := number(6), number(8)
	s.frames = s.frames[:0]
	if packet[0]&unix.VIRTIO_NET_HDR_F_NEEDS_CSUM != 0 && start+field+2 <= len(frame) {
		if kind == unix.VIRTIO_NET_HDR_GSO_TCPV4 || kind == unix.VIRTIO_NET_HDR_GSO_TCPV6 {
			s.segment(frame, start, size, kind == unix.VIRTIO_NET_HDR_GSO_TCPV4)
		}
		if len(s.frames) > 0 {
			return s.frames
		}
		complete(frame[start:], field)
	}
	s.frames = append(s.frames, frame)
	return s.frames
}

// complete replaces the sum of the pseudo-header at an offset by the checksum.
func complete(data []byte, field int) {
	sum := ^checksum.Checksum(data, 0)
	if sum == 0 && field != header.TCPChecksumOffset { // in UDP, 0 means "no checksum"
		sum = 0xffff
	}
	checksum.Put(data[field:], sum)
}

// networkStart returns the offset of the header that follows Ethernet and its VLAN tags.
func networkStart(frame []byte) int {
	at := header.EthernetMinimumSize
	for ; at <= len(frame); at += 4 {
		if kind := binary.BigEndian.Uint16(frame[at-2:]); kind != unix.ETH_P_8021Q && kind != unix.ETH_P_8021AD {
			break
		}
	}
	return at
}

// segment appends the segments of a TCP packet whose header is at tcpAt, or none if it is malformed.
func (s *Splitter) segment(frame []byte, tcpAt, size int, v4 bool) {
	ipAt := networkStart(frame)
	if size < minSegment || ipAt+header.IPv4MinimumSize > tcpAt || tcpAt+header.TCPMinimumSize > len(frame) {
		return
	}
	end := tcpAt + int(header.TCP(frame[tcpAt:]).DataOffset())
	if end < tcpAt+header.TCPMinimumSize || end > min(len(frame), maxHeaders) {
		return
	}
	headers, payload := frame[:end], frame[end:]
	s.memory = slices.Grow(s.memory[:0], len(payload)+(len(payload)/size+1)*end)
	for at := 0; at < len(payload); at += size {
		begin := len(s.memory)
		s.memory = append(append(s.memory, headers...), payload[at:min(at+size, len(payload))]...)
		segment := slices.Clip(s.memory[begin:])
		if ip := header.IPv4(segment[ipAt:tcpAt]); v4 {
			ip.SetTotalLength(uint16(len(segment) - ipAt))
			ip.SetID(ip.ID() + uint16(len(s.frames)))
			ip.SetChecksum(0)
			ip.SetChecksum(^checksum.Checksum(ip, 0))
		} else {
			header.IPv6(ip).SetPayloadLength(uint16(len(segment) - ipAt - header.IPv6MinimumSize))
		}
		tcp := header.TCP(segment[tcpAt:])
		tcp.SetSequenceNumber(tcp.SequenceNumber() + uint32(at))
		if at > 0 {
			tcp.SetFlags(uint8(tcp.Flags() &^ header.TCPFlagCwr))
		}
		if at+size < len(payload) {
			tcp.SetFlags(uint8(tcp.Flags() &^ (header.TCPFlagFin | header.TCPFlagPsh)))
		}
		// The sum of the pseudo-header has the length of the whole packet (RFC 1624).
		tcp.SetChecksum(checksum.Combine(checksum.Combine(tcp.Checksum(), ^uint16(len(frame)-tcpAt)), uint16(len(tcp))))
		complete(tcp, header.TCPChecksumOffset)
		s.frames = append(s.frames, segment)
	}
}
