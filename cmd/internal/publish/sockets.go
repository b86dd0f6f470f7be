package publish

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// A port that this process has closed stays in use while a new child has a copy of its socket, until execve(2). And a
// number that is free for IPv4 may be taken for IPv6.
const (
	bindTries = 25
	bindPause = 20 * time.Millisecond
)

// Sockets are ports that are open, but not served yet. Another process can get them as JSON, and Files beside that.
type Sockets struct {
	Ports  []Port     // with their numbers
	PortOf []int      // for each file, an index of Ports
	Files  []*os.File `json:"-"`
}

// Listen opens all ports or none, in the network namespace of the calling thread.
func Listen(ctx context.Context, ports []Port) (*Sockets, error) {
	s := &Sockets{Ports: slices.Clone(ports)}
	for _, free := range []bool{false, true} { // the kernel must not choose a number that a later port asks for
		for i, p := range ports {
			if free != (p.Published == 0) {
				continue
			}
			at, err := s.open(i)
			for try := 1; try < bindTries && errors.Is(err, syscall.EADDRINUSE) && wait.For(ctx, bindPause) == nil; try++ {
				at, err = s.open(i)
			}
			if err != nil {
				s.Close()
				return nil, p.failure(explain(at, err))
			}
		}
	}
	return s, nil
}

// Close closes the sockets in this process.
func (s *Sockets) Close() {
	for _, f := range s.Files {
		_ = f.Close() // nothing was written
	}
}

// open adds the sockets of one port. On error, it returns the address that has failed.
func (s *Sockets) open(i int) (netip.AddrPort, error) {
	p := &s.Ports[i]
	at, err := netip.ParseAddrPort(p.Local())
	if err != nil {
		return at, err
	}
	first, number, err := bind(p.Protocol, at)
	if err != nil {
		return at, err
	}
	if p.HostIP == "" {
		at = netip.AddrPortFrom(netip.IPv6Loopback(), number)
		switch second, _, err := bind(p.Protocol, at); {
		case err == nil:
			s.Files, s.PortOf = append(s.Files, second), append(s.PortOf, i)
		case !errors.Is(err, syscall.EADDRNOTAVAIL) && !errors.Is(err, syscall.EAFNOSUPPORT):
			return at, errors.Join(err, first.Close())
		}
	}
	p.Published, s.Files, s.PortOf = number, append(s.Files, first), append(s.PortOf, i)
	return at, nil
}

// bind keeps to the family of the address, so that 0.0.0.0 and :: are two ports, as with Docker.
func bind(protocol string, at netip.AddrPort) (_ *os.File, number uint16, _ error) {
	family := "6"
	if at.Addr().Unmap().Is4() {
		family = "4"
	}
	if protocol == UDP {
		socket, err := net.ListenUDP(UDP+family, net.UDPAddrFromAddrPort(at))
		if err != nil {
			return nil, 0, err
		}
		f, err := socket.File()
		return f, socket.LocalAddr().(*net.UDPAddr).AddrPort().Port(), errors.Join(err, socket.Close())
	}
	l, err := net.ListenTCP(cmp.Or(protocol, TCP)+family, net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, 0, err
	}
	f, err := l.File()
	return f, l.Addr().(*net.TCPAddr).AddrPort().Port(), errors.Join(err, l.Close())
}

func explain(at netip.AddrPort, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fault.WithHint(fault.New(fault.Exists, "%s is in use on this machine", at),
			"end what listens there (see ss -lnptu), or publish another port")
	case errors.Is(err, syscall.EACCES):
		return fault.WithHint(fault.New(fault.Denied, "only root may listen on %s", at), "publish a port from 1024 up")
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fault.New(fault.Invalid, "this machine does not have the address %s", at.Addr())
	}
	return fault.Wrap(fault.Invalid, err, "")
}
