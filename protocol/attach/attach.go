// Package attach carries a connection to a guest over the calls Attach and AttachGuest. Dial is the caller's end, and
// Serve the agent's. The coordinator between them only forwards messages.
package attach

import (
	"context"
	"errors"
	"io"
	"net"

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

// Feed writes the caller's data to w until the caller closes its side. If w fails, Feed discards the rest, because
// the guest's last output may still be on its way. Only the end of the call interrupts it, so a handler that runs it
// in a goroutine cannot wait for that.
func Feed(stream Stream, w io.Writer) error {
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
		}
	}
}

// Duplex is a connection whose directions end separately.
type Duplex interface {
	net.Conn
	CloseWrite() error
}

// Serve copies between a call and a guest until both have ended their output, or ctx ends. It closes guest.
func Serve(ctx context.Context, stream Stream, guest Duplex) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { _ = guest.Close() })
	fed := make(chan struct{})
	go func() {
		if err := Feed(stream, guest); err != nil {
			cancel(err)
			return
		}
		_ = guest.CloseWrite() // fails if the guest has gone, which Read reports
		close(fed)
	}()
	buf := make([]byte, MaxDataBytes)
	for ended := false; !ended; {
		n, err := guest.Read(buf)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		ended = err != nil // a reset is an end, too
		if err := stream.Send(&api.AttachReply{Data: buf[:n], End: ended}); err != nil {
			return err
		}
	}
	select {
	case <-fed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
