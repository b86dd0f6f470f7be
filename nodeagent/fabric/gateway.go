package fabric

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/subnet"
	"fermata/vmm/descriptor"
)

// A gateway is an uplink that only the guests of this node use: every node has its own, with the same addresses,
// and no frame to or from it crosses a link. Like any uplink it holds up nobody and its frames have no colour.

// gatewayBuffer is the room for frames in each direction between the switch and a gateway. It takes the windows of
// several busy connections.
const gatewayBuffer = 4 << 20

// Offsets and values in a frame (RFC 894, RFC 791, RFC 826).
const (
	etherTypeAt     = 12
	ipDestinationAt = frame.Min + 16
	etherTypeIPv4   = 0x0800
	etherTypeARP    = 0x0806
)

// NewGatewayPair makes the wire between the switch and a gateway: one end is the Device of an UplinkConfig. Each
// message is a frame, and each side reads the end of the file when the other has gone.
func NewGatewayPair() (fabricEnd, gatewayEnd *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make socket pair: %w", err)
	}
	for _, fd := range fds {
		// A size above net.core.wmem_max requires CAP_NET_ADMIN. A smaller buffer only costs speed.
		if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, gatewayBuffer) != nil {
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, gatewayBuffer)
		}
	}
	return os.NewFile(uintptr(fds[0]), "gateway"), os.NewFile(uintptr(fds[1]), "switch"), nil
}

// isGateway reports whether the uplink, which may be nil, is a gateway.
func (u *uplink) isGateway() bool { return u != nil && u.gateway.IsValid() }

// purpose says what a frame that reaches a gateway is for.
type purpose int

const (
	forNobody  purpose = iota // it was only flooded
	forGateway                // ARP, DHCP, DNS and logins, which are exempt from the policy
	forOutside                // NAT and forwarded connections
)

func (u *uplink) purposeOf(data []byte) purpose {
	direct := frame.Destination(data) == subnet.GatewayMAC()
	switch kind := binary.BigEndian.Uint16(data[etherTypeAt:]); {
	case kind == etherTypeARP:
		return forGateway
	case kind != etherTypeIPv4 || len(data) < ipDestinationAt+4:
		return forNobody
	}
	switch to := [4]byte(data[ipDestinationAt:]); {
	case netip.AddrFrom4(to) == u.gateway, to == [4]byte{255, 255, 255, 255}:
		return forGateway
	case direct:
		return forOutside
	default:
		return forNobody
	}
}

// write passes a frame to the device. It never waits for a gateway, which may be slow or stopped.
func (u *uplink) write(data []byte) error {
	if !u.isGateway() {
		_, err := u.device.Write(data)
		return err
	}
	return descriptor.With(u.device.(*os.File), func(fd int) error {
		return unix.Send(fd, data, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	})
}

// fenced reports whether frames for the outside must be dropped because the cluster's lease has expired. An
// uplink's TAP device is taken down instead.
func (u *uplink) fenced() bool {
	c := u.network.cluster
	return u.isGateway() && c.fabric.cfg.Fenced != nil && c.fabric.cfg.Fenced(c.name)
}

func (cfg UplinkConfig) checkGateway() error {
	if _, isFile := cfg.Device.(*os.File); cfg.Gateway.IsValid() && (!isFile || !cfg.Gateway.Is4()) {
		return errors.New("a gateway needs an IPv4 address, and a socket from NewGatewayPair")
	}
	return nil
}
