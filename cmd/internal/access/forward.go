package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"fermata/internal/tcpend"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// acceptPause follows an error of accept, such as a lack of descriptors. Clients wait in the backlog meanwhile.
const acceptPause = 100 * time.Millisecond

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
// and reports why. It also reports, and outlasts, errors of accept. failed may be called concurrently.
func (f Forward) Serve(
	ctx context.Context, op api.OperatorClient, g Guest, l *net.TCPListener, failed func(error),
) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = l.Close() })
	seldom := rate.Sometimes{Interval: time.Minute}
	for {
		accepted, err := l.AcceptTCP()
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		default:
			seldom.Do(func() { failed(fmt.Errorf("new connections have to wait: %w", err)) })
			_ = wait.For(ctx, acceptPause) // the next accept fails if ctx has ended
			continue
		}
		client := tcpend.New(accepted) // so that the client never takes a part for the whole
		conns.Go(func() {
			defer func() { _ = client.Close() }()
			defer context.AfterFunc(ctx, func() { _ = client.Close() })()
			err := f.carry(ctx, op, g, client)
			if _, clientLeft := errors.AsType[*net.OpError](err); err != nil && !clientLeft && ctx.Err() == nil {
				failed(err)
			}
		})
	}
}

// carry copies both ways. If one side breaks, the other gets what had arrived from it, and then a reset.
func (f Forward) carry(ctx context.Context, op api.OperatorClient, g Guest, client *tcpend.Conn) error {
	guest, err := Dial(ctx, op, g, f.Port)
	if err != nil {
		return err
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	end := func() { _, _ = guest.Close(), client.Close() }
	defer end()
	sent := make(chan error, 1)
	sending.Go(func() {
		err := sendInput(guest, client)
		if err != nil {
			time.AfterFunc(tcpend.Grace, end) // the client may read nothing until its own write returns
		}
		sent <- err
	})
	if err = receiveOutput(client, guest); err == nil {
		_ = client.CloseWrite() // if the client has gone, sendInput notices
		if err = guest.Wait(); err == nil {
			return nil
		}
		err = cmp.Or(guest.Err(), err)
	}
	defer time.AfterFunc(tcpend.Grace, end).Stop()
	if _, clientLeft := errors.AsType[*net.OpError](err); !clientLeft {
		client.Flush(ctx)
	} else if <-sent != nil { // the end of the call says that the guest has got the client's last words
		_, _ = io.Copy(io.Discard, guest)
		_ = guest.Wait()
	}
	return err
}
