package qmp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
)

// maxAddress is the longest path that fits sockaddr_un with its final NUL
// (unix(7): sun_path has 108 bytes).
const maxAddress = 107

// address returns a path to the same socket that is short enough for a socket
// address: path itself, or one through a descriptor of its directory. The caller
// calls release, which closes the descriptor, after it has used the address.
func address(path string) (addr string, release func(), err error) {
	if len(path) <= maxAddress {
		return path, func() {}, nil
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return "", nil, err
	}
	addr = fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path))
	if len(addr) > maxAddress {
		dir.Close()
		return "", nil, fmt.Errorf("file name of socket %s is too long", path)
	}
	return addr, func() { dir.Close() }, nil
}

// Connect connects to the socket at path, which may be longer than a socket address.
func Connect(ctx context.Context, path string) (*net.UnixConn, error) {
	addr, release, err := address(path)
	if err != nil {
		return nil, err
	}
	defer release()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", addr)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// Bound reports whether a process has the stream socket at path open. That process notices nothing: the
// kernel refuses to connect a socket of another type (EPROTOTYPE in unix(7)).
func Bound(path string) bool {
	addr, release, err := address(path)
	if err != nil {
		return false
	}
	defer release()
	conn, err := net.Dial("unixgram", addr)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.EPROTOTYPE)
}

// Listen creates a listening socket at path, for a monitor or a port of the guest. Only the
// owner has access, because anybody who can connect controls the guest. Closing the listener
// does not remove the path, because another process serves the socket.
func Listen(path string) (*net.UnixListener, error) {
	addr, release, err := address(path)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	defer release()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: addr, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	l.SetUnlinkOnClose(false)
	if err := os.Chmod(path, 0o600); err != nil {
		l.Close()
		os.Remove(path)
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	return l, nil
}

// ListenFile is like Listen, but returns a file that can be passed to another process.
func ListenFile(path string) (*os.File, error) {
	l, err := Listen(path)
	if err != nil {
		return nil, err
	}
	f, err := l.File()
	if err = errors.Join(err, l.Close()); err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	return f, nil
}
