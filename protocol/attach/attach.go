// Package attach carries a connection to a guest over the calls Attach and AttachGuest. Dial is the caller's end, and
// Serve the agent's. The coordinator between them only forwards messages.
package attach

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"syscall"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// MaxDataBytes limits the data of one message.
const MaxDataBytes = 256 << 10

// Stream is the server's side of a call.
type Stream = grpc.BidiStreamingServer[api.AttachRequest, api.AttachReply]

// Target receives and checks the first message of a call.
func Target(stream Stream) (*api.AttachTarget, error) {
	first, err := stream.Recv()
	switch t := first.GetTarget(); {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case t == nil || len(first.GetData()) > 0:
		return nil, fault.New(fault.Invalid, "the call must begin with a target alone")
	case t.GetPort() > 65535:
		return nil, fault.New(fault.Invalid, "port %d: must be between 1 and 65535", t.GetPort())
	case t.GetPort() != 0 && t.GetConsole():
		return nil, fault.New(fault.Invalid, "a call reaches a port or the console, not both")
	default:
		return t, nil
	}
}

// Next receives a message that follows the target. It returns io.EOF when the caller has closed its side.
func Next(stream Stream) (*api.AttachRequest, error) {
	req, err := stream.Recv()
	switch {
	case err != nil:
		return nil, err
	case req.GetTarget() != nil:
		return nil, fault.New(fault.Invalid, "a call has only one target")
	case len(req.GetData()) > MaxDataBytes:
		return nil, fault.New(fault.Invalid, "message of %d bytes, at most %d", len(req.GetData()), MaxDataBytes)
	}
	return req, nil
}

// Feed writes the caller's data to w until the caller ends them, or aborts, which is an error. If w fails, Feed
// discards the rest, because the guest's last output may still be on its way. Only the end of the call interrupts it,
// so a handler that runs it in a goroutine cannot wait for that.
func Feed(stream Stream, w io.Writer) error { return feed(stream, w, func() {}) }

// feed is Feed, and calls lost when it begins to discard.
func feed(stream Stream, w io.Writer, lost func()) error {
	for {
		req, err := Next(stream)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := w.Write(req.GetData()); err != nil {
			w = io.Discard
			lost()
		}
		switch {
		case req.GetAbort():
			return aborted()
		case req.GetEnd():
			return nil
		}
	}
}

// awaitAbort follows the end of the caller's data. It returns nil if the caller closes its side instead.
func awaitAbort(stream Stream) error {
	switch req, err := Next(stream); {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	case !req.GetAbort() || len(req.GetData()) > 0:
		return fault.New(fault.Invalid, "only an abort may follow the end of the data")
	default:
		return aborted()
	}
}

func aborted() error { return fault.New(fault.Aborted, "the caller has reset the connection") }

// Duplex is a connection whose directions end separately.
type Duplex interface {
	net.Conn
	CloseWrite() error
}

// resetError says that the guest's end of a connection has broken. It matches syscall.ECONNRESET.
type resetError struct{}

func (resetError) Error() string { return "the guest or its gateway has reset the connection" }
func (resetError) Unwrap() error { return syscall.ECONNRESET }

// Serve copies between a call and a guest until both have ended their output, or ctx ends. It closes guest, and calls
// its CloseWrite before only if the caller has ended in the ordinary way. The first reply should have TakesEnd.
//
// On error (unknown-outcome) the guest has reset the connection, and the caller has got all that came before.
func Serve(ctx context.Context, stream Stream, guest Duplex) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { _ = guest.Close() })
	reset := fault.Wrap(fault.Unknown, resetError{}, "")
	fed := make(chan error, 2) // the first counts: that data were lost, or that all have arrived
	go func() {
		err := feed(stream, guest, func() { fed <- reset })
		if err == nil {
			_ = guest.CloseWrite() // fails if the guest has gone, which Read reports
			fed <- nil
			err = awaitAbort(stream)
		}
		if err != nil {
			cancel(err)
		}
	}()
	buf := make([]byte, MaxDataBytes)
	for ended := false; !ended; {
		n, readErr := guest.Read(buf)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if ended = errors.Is(readErr, io.EOF); ended || n > 0 {
			if err := stream.Send(&api.AttachReply{Data: buf[:n], End: ended}); err != nil {
				return err
			}
		}
		if readErr != nil && !ended {
			return reset
		}
	}
	select {
	case err := <-fed:
		return cmp.Or(context.Cause(ctx), err)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
