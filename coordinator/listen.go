package coordinator

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"fermata/protocol/address"
)

// socketMode restricts a unix socket to its owner. Without TLS, anyone who can open it has
// every role.
const socketMode = 0o600

// listenAll listens on all addresses or, on error, on none.
func listenAll(addresses []string) (_ []net.Listener, err error) {
	var all []net.Listener
	defer func() {
		if err != nil {
			err = errors.Join(err, closeAll(all))
		}
	}()
	for _, a := range addresses {
		l, err := listen(a)
		if err != nil {
			return nil, fmt.Errorf("listen on %s: %w", a, err)
		}
		all = append(all, l)
	}
	return all, nil
}

func closeAll(listeners []net.Listener) error {
	var errs []error
	for _, l := range listeners {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// listen listens on host:port or unix:PATH.
func listen(addr string) (net.Listener, error) {
	path, isUnix := address.Unix(addr)
	if !isUnix {
		return net.Listen("tcp", addr)
	}
	// /run is empty after a boot.
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	if err := address.RemoveStaleSocket(path); err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, socketMode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
