package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/address"
)

// resolve returns the address that a daemon would use for host:port.
func resolve(ctx context.Context, hostPort string) (netip.AddrPort, error) {
	host, service, err := net.SplitHostPort(hostPort)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", service)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if host == "" {
		return netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(port)), nil
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.AddrPort{}, problem("correct the name, or use an IP address", "cannot resolve %s", host)
	}
	// Like net.Listen, prefer IPv4.
	first := max(slices.IndexFunc(found, func(ip netip.Addr) bool { return ip.Unmap().Is4() }), 0)
	return netip.AddrPortFrom(found[first].Unmap(), uint16(port)), nil
}

// bind returns the error that listening at an address would give. It does not listen, so it does not stand in
// the way of a daemon that starts meanwhile (SO_REUSEADDR in socket(7)).
func bind(at netip.AddrPort) error {
	family, to := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: int(at.Port()), Addr: at.Addr().As16()})
	if at.Addr().Is4() {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err == nil {
		err = unix.Bind(fd, to)
	}
	if closeErr := unix.Close(fd); err == nil {
		err = closeErr
	}
	return err
}

// portCheck returns a problem if the daemon that runs as a subcommand cannot listen at an address.
type portCheck func(ctx context.Context, addr, daemon string) error

// listenable returns a problem unless a daemon can listen at an address, or does so already. daemon is the
// subcommand that it runs. Malformed addresses are left to the check of the settings.
func listenable(ctx context.Context, addr, daemon string) error {
	if address.Check(addr) != nil {
		return nil
	}
	if path, isUnix := address.Unix(addr); isUnix {
		if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket == 0 {
			return fmt.Errorf("%s exists and is not a socket", path)
		}
		return writable(filepath.Dir(path))
	}
	at, err := resolve(ctx, addr)
	if err != nil {
		return err
	}
	if at.Addr().Zone() != "" {
		return nil
	}
	switch err := bind(at); {
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return problem("use an address that \"ip address\" shows", "%s is not an address of this machine", at.Addr())
	case errors.Is(err, unix.EADDRINUSE) && !servedBy(daemon, at.Port()):
		return problem("choose another port; \"ss -ltnp\" shows the program", "another program listens on %s", addr)
	case err != nil && !errors.Is(err, unix.EADDRINUSE):
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return nil
}

// servedBy reports whether a process that runs the subcommand daemon listens on a TCP port.
func servedBy(daemon string, port uint16) bool {
	sockets := listeners(port)
	commands, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is well-formed
	for _, path := range commands {
		line, _ := os.ReadFile(path) // the process may have ended
		if !slices.Contains(strings.Split(string(line), "\x00")[1:], daemon) {
			continue
		}
		descriptors, _ := filepath.Glob(filepath.Join(filepath.Dir(path), "fd/*")) // likewise
		for _, fd := range descriptors {
			if target, err := os.Readlink(fd); err == nil && slices.Contains(sockets, target) {
				return true
			}
		}
	}
	return false
}

// listeners returns the sockets that listen on a TCP port, as /proc/PID/fd names them. The columns are those of
// Documentation/networking/proc_net_tcp.rst.
func listeners(port uint16) (sockets []string) {
	const local, state, inode, listening = 1, 3, 9, "0A"
	for _, path := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		table, _ := os.ReadFile(path) // the kernel may lack IPv6
		for line := range strings.Lines(string(table)) {
			if f := strings.Fields(line); len(f) > inode && f[state] == listening {
				_, hex, _ := strings.Cut(f[local], ":")
				if n, err := strconv.ParseUint(hex, 16, 16); err == nil && uint16(n) == port {
					sockets = append(sockets, "socket:["+f[inode]+"]")
				}
			}
		}
	}
	return sockets
}

// isLocal reports whether an address belongs to this machine.
func isLocal(ip netip.Addr) bool { return bind(netip.AddrPortFrom(ip, 0)) == nil }

// reachable returns a problem if others cannot reach a daemon that listens at one of the addresses in listen, and
// advertises another. Only a warning is possible where address translation could explain the difference.
func reachable(ctx context.Context, key, advertise string, listen ...string) error {
	if _, isUnix := address.Unix(advertise); isUnix || address.CheckDialled(advertise) != nil {
		return nil
	}
	at, err := resolve(ctx, advertise)
	if err != nil {
		return warning{fmt.Errorf("%s: %w", key, err)} // other machines may know the name
	}
	if !isLocal(at.Addr()) {
		return warning{fmt.Errorf("%s: %s is not an address of this machine", key, at.Addr())}
	}
	for _, l := range listen {
		own, err := resolve(ctx, l)
		// A machine may resolve its own name to loopback, and others to its real address.
		if err == nil && own.Port() == at.Port() &&
			(own.Addr().IsUnspecified() || own.Addr() == at.Addr() || at.Addr().IsLoopback() && isName(advertise)) {
			return nil
		}
	}
	return warning{fmt.Errorf("%s: the daemon does not listen on %s", key, advertise)}
}

// isName reports whether host:port has a name that other machines might resolve.
func isName(hostPort string) bool {
	host, _, err := net.SplitHostPort(hostPort)
	return err == nil && host != "" && host != "localhost" && net.ParseIP(host) == nil
}

// hidden returns a warning if a daemon listens on loopback only because this machine resolves its own name so.
func hidden(ctx context.Context, listen string) error {
	if !isName(listen) {
		return nil
	}
	if at, err := resolve(ctx, listen); err == nil && at.Addr().IsLoopback() {
		return warning{problem("listen on an IP address, or on 0.0.0.0 and advertise the name",
			"%s is %s on this machine, so other machines cannot connect", listen, at)}
	}
	return nil
}
