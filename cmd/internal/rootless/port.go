package rootless

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// Port is a free TCP port that is set aside for a daemon.
type Port struct {
	netip.AddrPort
	socket *os.File
}

// Reserve finds a free port at an address of this machine. Until Close, Linux gives it to nobody who asks for any free
// port, because a socket is bound to it. A daemon can listen there all the same: that socket does not listen, and both
// have SO_REUSEADDR (socket(7)).
func Reserve(at netip.Addr) (_ Port, err error) {
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: at.As16()})
	if at.Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: at.As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return Port{}, fmt.Errorf("find a free port at %s: %w", at, err)
	}
	p := Port{socket: os.NewFile(uintptr(fd), "port")}
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, address))
	if err == nil {
		address, err = unix.Getsockname(fd)
	}
	if err != nil {
		return Port{}, fmt.Errorf("find a free port at %s: %w", at, errors.Join(err, p.Close()))
	}
	switch bound := address.(type) {
	case *unix.SockaddrInet4:
		p.AddrPort = netip.AddrPortFrom(at, uint16(bound.Port))
	case *unix.SockaddrInet6:
		p.AddrPort = netip.AddrPortFrom(at, uint16(bound.Port))
	}
	return p, nil
}

// Close ends the reservation.
func (p Port) Close() error { return p.socket.Close() }
