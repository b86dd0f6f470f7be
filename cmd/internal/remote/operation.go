package remote

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/client"
)

// endBudget bounds the wait for the end of a call, which a coordinator sends right after the result.
const endBudget = time.Second

// Events is the progress of an operation, and then its result.
type Events = grpc.ServerStreamingClient[api.Event]

// Operation asks the coordinator for work that takes long, such as a checkpoint.
type Operation func(context.Context) (Events, error)

// Request returns the operation that makes a call with req.
func Request[R any](call func(context.Context, R, ...grpc.CallOption) (Events, error), req R) Operation {
	return func(ctx context.Context) (Events, error) { return call(ctx, req) }
}

// Await begins the operation, and returns the event with its result. It passes the others to progress, which may be
// nil. A coordinator sends a result only for work that has succeeded, so it holds even if the connection then breaks.
//
// On error (unknown) the operation may have taken effect.
func (o Operation) Await(ctx context.Context, progress func(*api.Event)) (*api.Event, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events, err := o(ctx)
	if err != nil {
		return nil, err
	}
	result, err := client.Result(events, progress)
	if err == nil {
		defer time.AfterFunc(endBudget, cancel).Stop()
		_, _ = events.Recv() // or the coordinator would see a cancelled call
	}
	return result, err
}
