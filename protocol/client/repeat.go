package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
)

// events is the stream of an operation's progress and result.
type events = grpc.ServerStreamingClient[api.Event]

// operator repeats the request for an operation once, with the next leader, if the connection breaks before the
// result arrives. Both requests have the same ID, so the coordinators do the work only once.
type operator struct {
	api.OperatorClient
	leader *leader
}

func (o operator) TakeCheckpoint(ctx context.Context, req *api.CheckpointRequest, opts ...grpc.CallOption) (
	events, error,
) {
	req = copyOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return o.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.TakeCheckpoint(ctx, req, opts...) })
}

func (o operator) StartCluster(ctx context.Context, req *api.StartClusterRequest, opts ...grpc.CallOption) (
	events, error,
) {
	req = copyOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return o.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.StartCluster(ctx, req, opts...) })
}

func (o operator) StopCluster(ctx context.Context, req *api.StopClusterRequest, opts ...grpc.CallOption) (
	events, error,
) {
	req = copyOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return o.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.StopCluster(ctx, req, opts...) })
}

func (o operator) Restart(ctx context.Context, req *api.RestartRequest, opts ...grpc.CallOption) (events, error) {
	req = copyOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return o.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.Restart(ctx, req, opts...) })
}

func (o operator) Branch(ctx context.Context, req *api.BranchRequest, opts ...grpc.CallOption) (events, error) {
	req = copyOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return o.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.Branch(ctx, req, opts...) })
}

// copyOf returns a copy of req. For nil, it returns an empty request.
func copyOf[R any, P interface {
	*R
	proto.Message
}](req P) P {
	if req == nil {
		return new(R)
	}
	return proto.CloneOf(req)
}

// orNewID returns id, or a random one if it is empty. Operators see it as part of the operation's ID.
func orNewID(id string) string { return cmp.Or(id, strings.ToLower(rand.Text()[:16])) }

// repeatable makes a call, and makes it again with the next leader if its connection breaks.
func (o operator) repeatable(ctx context.Context, call func(to api.OperatorClient) (events, error)) (events, error) {
	first, err := o.leader.present(ctx)
	if err != nil {
		return nil, err
	}
	stream, err := call(api.NewOperatorClient(first))
	if err != nil {
		return nil, err
	}
	return &repeating{events: stream, repeat: func() (events, error) {
		next, err := o.leader.replace(ctx, first)
		if err != nil {
			return nil, err
		}
		return call(api.NewOperatorClient(next))
	}}, nil
}

// repeating is the event stream of a call that is repeated once if its connection breaks.
type repeating struct {
	events
	repeat func() (events, error) // nil after the result or a repetition
}

// Recv returns the next event of the call or, once that has been repeated, of its repetition.
func (r *repeating) Recv() (*api.Event, error) {
	event, err := r.events.Recv()
	if event.GetResult() != nil {
		r.repeat = nil
	}
	var lost lostError
	if err == nil || r.repeat == nil || !errors.As(err, &lost) {
		return event, err
	}
	stream, repeatErr := r.repeat()
	r.repeat = nil
	if repeatErr != nil {
		return nil, err // says that the request may have taken effect
	}
	r.events = stream
	return r.Recv()
}
