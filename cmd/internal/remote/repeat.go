package remote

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

// TakeCheckpoint takes a checkpoint. If the connection breaks before the result arrives, it
// finds the next leader and repeats the request once. Both requests have the same ID, so
// the coordinators do not take a second checkpoint.
func (c *Conn) TakeCheckpoint(ctx context.Context, req *api.CheckpointRequest, opts ...grpc.CallOption) (events, error) {
	req = proto.CloneOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return c.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.TakeCheckpoint(ctx, req, opts...) })
}

// StartCluster starts a cluster. It repeats the request as TakeCheckpoint does.
func (c *Conn) StartCluster(ctx context.Context, req *api.StartClusterRequest, opts ...grpc.CallOption) (events, error) {
	req = proto.CloneOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return c.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.StartCluster(ctx, req, opts...) })
}

// StopCluster stops a cluster. It repeats the request as TakeCheckpoint does.
func (c *Conn) StopCluster(ctx context.Context, req *api.StopClusterRequest, opts ...grpc.CallOption) (events, error) {
	req = proto.CloneOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return c.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.StopCluster(ctx, req, opts...) })
}

// Restart restarts a cluster or rolls it back. It repeats the request as TakeCheckpoint does.
func (c *Conn) Restart(ctx context.Context, req *api.RestartRequest, opts ...grpc.CallOption) (events, error) {
	req = proto.CloneOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return c.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.Restart(ctx, req, opts...) })
}

// Branch starts a checkpoint as a new cluster. It repeats the request as TakeCheckpoint does.
func (c *Conn) Branch(ctx context.Context, req *api.BranchRequest, opts ...grpc.CallOption) (events, error) {
	req = proto.CloneOf(req)
	req.RequestId = orNewID(req.GetRequestId())
	return c.repeatable(ctx, func(to api.OperatorClient) (events, error) { return to.Branch(ctx, req, opts...) })
}

// orNewID returns id, or a random one if it is empty. Operators see it as part of the operation's ID.
func orNewID(id string) string { return cmp.Or(id, strings.ToLower(rand.Text()[:16])) }

// repeatable makes a call, and makes it again with the next leader if its connection breaks.
func (c *Conn) repeatable(ctx context.Context, call func(to api.OperatorClient) (events, error)) (events, error) {
	stream, err := call(c.OperatorClient)
	if err != nil {
		return nil, err
	}
	return &repeating{events: stream, repeat: func() (events, error) {
		next, err := c.findNext(ctx)
		if err != nil {
			return nil, err
		}
		c.mu.Lock()
		c.conns = append(c.conns, next.conns...)
		c.mu.Unlock()
		return call(next.OperatorClient)
	}}, nil
}

// CancelCheckpoint aborts a checkpoint. It asks the coordinator that got the last request of
// TakeCheckpoint, which may be a later leader than that of the other calls.
func (c *Conn) CancelCheckpoint(ctx context.Context, req *api.CancelCheckpointRequest, opts ...grpc.CallOption) (*api.CancelCheckpointReply, error) {
	c.mu.Lock()
	leader := c.conns[len(c.conns)-1]
	c.mu.Unlock()
	return api.NewOperatorClient(leader).CancelCheckpoint(ctx, req, opts...)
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
		return nil, err // names the command that shows whether the request took effect
	}
	r.events = stream
	return r.Recv()
}
