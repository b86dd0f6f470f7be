package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"fermata/internal/tcpend"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// acceptPause follows an error of accept, such as a lack of descriptors. Clients wait in the backlog meanwhile.
const acceptPause = 100 * time.Millisecond

// defaultAddress is where a Forward listens unless it names an address.
const defaultAddress = "127.0.0.1"

// Forward connects a port of this machine to a port of a guest.
type Forward struct {
	Local    string // HOST:PORT
	Loopback string // localhost, or a loopback address of the guest; empty: the port is at the address of its card
	Port     uint16
}

// ParseForward reads [[ADDRESS:]LOCAL:][LOOPBACK:]PORT. The address is loopback by default, and LOCAL equals PORT.
func ParseForward(s string) (Forward, error) {
	rest, there := cutLastField(strings.TrimSpace(s))
	var f Forward
	if before, last := cutLastField(rest); isLoopback(strings.Trim(last, "[]")) {
		rest, f.Loopback = before, strings.Trim(last, "[]")
	}
	if f.Local = cmp.Or(rest, there); !strings.Contains(f.Local, ":") {
		f.Local = defaultAddress + ":" + f.Local
	}
	host, here, splitErr := net.SplitHostPort(f.Local)
	_, hereErr := strconv.ParseUint(here, 10, 16)
	port, err := strconv.ParseUint(there, 10, 16)
	if errors.Join(splitErr, hereErr, err) != nil || port == 0 || host == "" {
		return Forward{}, fault.New(fault.Invalid,
			"ports %q: want [[ADDRESS:]LOCAL:]PORT, such as 8080:80, or 8080:localhost:80 for the guest's loopback address", s)
	}
	f.Port = uint16(port)
	return f, nil
}

// cutLastField cuts s at its last colon outside brackets, unless nothing precedes that.
func cutLastField(s string) (rest, last string) {
	end := len(s)
	if strings.HasSuffix(s, "]") {
		end = max(strings.LastIndexByte(s, '['), 0)
	}
	if i := strings.LastIndexByte(s[:end], ':'); i > 0 {
		return s[:i], s[i+1:]
	}
	return "", s
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}

// Target returns [LOOPBACK:]PORT.
func (f Forward) Target() string {
	if f.Loopback == "" {
		return strconv.Itoa(int(f.Port))
	}
	return net.JoinHostPort(f.Loopback, strconv.Itoa(int(f.Port)))
}

// String returns what ParseForward reads.
func (f Forward) String() string {
	return strings.TrimPrefix(f.Local, defaultAddress+":") + ":" + f.Target()
}

// Listen opens the local port.
func (f Forward) Listen() (*net.TCPListener, error) {
	l, err := net.Listen("tcp", f.Local)
	another := fmt.Sprintf("choose another one with LOCAL:%s, or any free one with 0:%[1]s", f.Target())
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
func (f Forward) Serve(ctx context.Context, to *Ports, l *net.TCPListener, failed func(error)) error {
	return Accept(ctx, l, failed, func(ctx context.Context, client *tcpend.Conn) error {
		guest, err := to.dial(ctx, f)
		if err != nil {
			return err
		}
		return tcpend.Splice(ctx, guest, client, attach.MaxDataBytes)
	})
}

// Accept is Serve for connections that lead anywhere. It closes each when serve has returned.
func Accept(
	ctx context.Context, l *net.TCPListener, failed func(error), serve func(context.Context, *tcpend.Conn) error,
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
			if err := serve(ctx, client); err != nil && ctx.Err() == nil {
				failed(err)
			}
		})
	}
}
