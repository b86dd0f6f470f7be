package rig

import (
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Outside is the name of a bridge that all nodes offer to clusters. It leads to a hub of its own, within the rig.
const Outside = "outside"

// outsideScript has the arguments of cableScript.
const outsideScript = `
ip link add "out-$1" up master outside type veth peer name eth1 netns "$0"
printf '%s\n' 'link add br0 up type bridge' 'link set eth1 up master br0' | nsenter -t "$0" -n ip -batch -`

// Station is a machine on that hub.
type Station struct{ fd int }

// Listen connects a station. Close it.
func (r *Rig) Listen() (Station, error) {
	const everything = unix.ETH_P_ALL << 8 // in the network's byte order
	hub, err := net.InterfaceByName(Outside)
	if err != nil {
		return Station{}, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return Station{}, os.NewSyscallError("socket", err)
	}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32<<20); err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: everything, Ifindex: hub.Index})
	}
	if err != nil {
		Station{fd}.Close()
	}
	return Station{fd}, os.NewSyscallError("listen outside", err)
}

// Frames returns those that have arrived since the last call.
func (s Station) Frames() (frames [][]byte) {
	buffer := make([]byte, 2048)
	for n, err := unix.Read(s.fd, buffer); err == nil; n, err = unix.Read(s.fd, buffer) {
		frames = append(frames, slices.Clone(buffer[:n]))
	}
	return frames
}

// Send sends frames.
func (s Station) Send(frames ...[]byte) error {
	for _, f := range frames {
		if _, err := unix.Write(s.fd, f); err != nil {
			return os.NewSyscallError("send from outside", err)
		}
	}
	return nil
}

// Close disconnects the station.
func (s Station) Close() { _ = unix.Close(s.fd) } // nothing waits to be written
