package client

import (
	"errors"
	"io"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Result reads the events of a call until one has the result, and returns that. It passes the others to progress,
// which may be nil. The caller then cancels the context of the call, which frees the stream.
//
// On error (unknown) the call has ended without a result. Other errors are those of the call.
func Result(events grpc.ServerStreamingClient[api.Event], progress func(*api.Event)) (*api.Event, error) {
	for {
		event, err := events.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil, fault.New(fault.Unknown, "the coordinator ended the call without a result")
		case err != nil:
			return nil, err
		case event.GetResult() != nil:
			return event, nil
		case progress != nil:
			progress(event)
		}
	}
}
