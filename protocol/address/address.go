// Package address checks and dials the addresses of Fermata's services. An address is
// host:port or unix:PATH.
//
// gRPC's own resolvers parse an address as a URL, in which some characters of a file name
// have a special meaning. This package takes the path of a socket literally.
package address

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"

	"google.golang.org/grpc"
)

// maxPath is the length of the longest path of a unix socket, in bytes: sun_path has 108, and
// the last one is zero (unix(7)).
const maxPath = 107

// Target is the target to pass to grpc.NewClient together with DialOption.
const Target = "passthrough:///fermata"

// DialOption makes a connection to Target dial addr. Errors contain only the reason, such as
// "connection refused"; the caller adds the address as it was configured.
func DialOption(addr string) grpc.DialOption {
	network, place := "tcp", addr
	if path, ok := Unix(addr); ok {
		network, place = "unix", path
	}
	return grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		var d net.Dialer
		conn, err := d.DialContext(ctx, network, place)
		var failed *net.OpError
		if errors.As(err, &failed) {
			err = failed.Err
		}
		var call *os.SyscallError
		if errors.As(err, &call) {
			err = call.Err
		}
		return conn, err
	})
}

// Unix reports whether addr is a unix socket, and returns the socket's path. It accepts
// unix:PATH, unix:///PATH and an absolute path.
func Unix(addr string) (path string, isUnix bool) {
	if strings.HasPrefix(addr, "/") {
		return addr, true
	}
	path, isUnix = strings.CutPrefix(addr, "unix:")
	if rest, triple := strings.CutPrefix(path, "///"); isUnix && triple {
		path = "/" + rest
	}
	return path, isUnix
}

// Check returns an error if addr does not have the form of an address to listen on.
func Check(addr string) error {
	if path, ok := Unix(addr); ok {
		if path == "" || len(path) > maxPath {
			return fmt.Errorf("%q: the path of a socket has 1 to %d bytes, this one has %d", addr, maxPath, len(path))
		}
		return nil
	}
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
		return fmt.Errorf("%q is neither host:port nor unix:PATH", addr)
	}
	return nil
}

// CheckDialled returns an error if addr does not have the form of an address that other
// machines can dial. It refuses 0.0.0.0 and [::]: a server can listen on them, but a client
// that dials them reaches its own machine.
func CheckDialled(addr string) error {
	if err := Check(addr); err != nil {
		return err
	}
	if Wildcard(addr) {
		return fmt.Errorf("%q stands for every address of a machine; others need one of them, such as 192.0.2.1:%s", addr, portOf(addr))
	}
	return nil
}

// Wildcard reports whether addr is host:port for every address of a machine.
func Wildcard(addr string) bool {
	if _, ok := Unix(addr); ok {
		return false
	}
	host, _, err := net.SplitHostPort(addr)
	return err == nil && WildcardHost(host)
}

// WildcardHost is Wildcard for a host without a port.
func WildcardHost(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr) // Check has accepted addr
	return port
}

// RemoveStaleSocket removes the socket that a killed process has left at path. It returns an
// error, and removes nothing, if a process still listens on the socket or if the file is not a
// socket.
func RemoveStaleSocket(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode()&os.ModeSocket == 0 {
		return fmt.Errorf("%s exists and is not a socket", path)
	}
	conn, err := net.Dial("unix", path)
	switch {
	case err == nil:
		_ = conn.Close() // nothing was sent
		return fmt.Errorf("%s is served by another process", path)
	case errors.Is(err, syscall.ECONNREFUSED):
		return os.Remove(path)
	}
	return err
}
