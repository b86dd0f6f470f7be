// Package hostport tells the packets of forwarded ports from the others that a gateway exchanges with its guests.
//
// Ports of an operator's machine reach a guest from the gateway's own address, as logins do, because the policy for the
// outside applies to neither, and a card may have any other address. Only their source ports differ.
package hostport

import (
	"encoding/binary"
	"net/netip"
	"syscall"
)

// First and Last bound these source ports. A gateway serves on lower ones, and in all releases logs in from higher
// ones.
const (
	First = 1024
	Last  = 15999
)

// Offsets in the header of IPv4 (RFC 791).
const fragmentAt, protocolAt, sourceAt, destinationAt, leastHeader = 6, 9, 12, 16, 20

// From reports whether an IPv4 packet that a gateway sends belongs to a forwarded port.
func From(gateway netip.Addr, packet []byte) bool { return has(gateway, packet, sourceAt, 0) }

// To reports the same for a packet that the gateway receives.
func To(gateway netip.Addr, packet []byte) bool { return has(gateway, packet, destinationAt, 2) }

func has(gateway netip.Addr, packet []byte, addressAt, portAt int) bool {
	if len(packet) < leastHeader {
		return false
	}
	if address := netip.AddrFrom4([4]byte(packet[addressAt:])); address != gateway {
		return address == gateway.Next() // subnet.Forwarder
	}
	portAt += int(packet[0]&0xf) * 4
	// A later fragment has no ports, but it is of no use without the first.
	later := binary.BigEndian.Uint16(packet[fragmentAt:])&0x1fff != 0
	if p := packet[protocolAt]; later || p != syscall.IPPROTO_TCP && p != syscall.IPPROTO_UDP || len(packet) < portAt+2 {
		return false
	}
	port := binary.BigEndian.Uint16(packet[portAt:])
	return port >= First && port <= Last
}
