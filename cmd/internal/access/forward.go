package access

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Forward connects a port of this machine to a port of a guest.
type Forward struct {
	Local string // HOST:PORT
	Port  uint16
}

// ParseForward reads [[ADDRESS:]LOCAL:]PORT. The address is loopback by default, and LOCAL equals PORT.
func ParseForward(s string) (Forward, error) {
	rest := strings.TrimSpace(s)
	local, there := rest, rest
	if i := strings.LastIndexByte(rest, ':'); i >= 0 {
		local, there = rest[:i], rest[i+1:]
	}
	if !strings.Contains(local, ":") {
		local = "127.0.0.1:" + local
	}
	host, here, splitErr := net.SplitHostPort(local)
	_, hereErr := strconv.ParseUint(here, 10, 16)
	port, err := strconv.ParseUint(there, 10, 16)
	if errors.Join(splitErr, hereErr, err) != nil || port == 0 || host == "" {
		return Forward{}, fault.New(fault.Invalid, "ports %q: want [[ADDRESS:]LOCAL:]PORT, such as 8080:80", s)
	}
	return Forward{Local: local, Port: uint16(port)}, nil
}

// Listen opens the local port.
func (f Forward) Listen() (*net.TCPListener, error) {
	l, err := net.Listen("tcp", f.Local)
	another := fmt.Sprintf("choose another one with LOCAL:%d, or any free one with 0:%[1]d", f.Port)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fault.WithHint(fault.New(fault.Exists, "%s is in use on this machine", f.Local), another)
	case errors.Is(err, syscall.EACCES):
		return nil, fault.WithHint(fault.New(fault.Denied, "only root may listen on %s", f.Local), another)
	case err != nil:
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	return l.(*net.TCPListener), nil
}

// Serve forwards the connections of l to the guest until ctx ends, and closes l. It resets a connection that fails,
// and reports why. failed may be called concurrently.
func (f Forward) Serve(
	ctx context.Context, op api.OperatorClient, g Guest, l *net.TCPListener, failed func(error),
) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for {
		client, err := l.AcceptTCP()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		conns.Go(func() {
			defer func() { _ = client.Close() }()
			defer context.AfterFunc(ctx, func() { _ = client.Close() })()
			if err := f.carry(ctx, op, g, client); err != nil && ctx.Err() == nil {
				_ = client.SetLinger(0) // so that the client does not take a part for the whole
				if _, clientLeft := errors.AsType[*net.OpError](err); !clientLeft {
					failed(err)
				}
			}
		})
	}
}

func (f Forward) carry(ctx context.Context, op api.OperatorClient, g Guest, client *net.TCPConn) error {
	guest, err := Dial(ctx, op, g, f.Port)
	if err != nil {
		return err
	}
	defer func() { _ = guest.Close() }()
	if err := Pipe(guest, client, client); err != nil {
		return err
	}
	if err := client.CloseWrite(); err != nil {
		return err
	}
	return guest.Wait()
}
