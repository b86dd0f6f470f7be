package faultgrpc

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
)

// MaxMessageBytes is the largest size of a message, in both directions and on both sides of
// every connection. The largest messages name all packs and guests of a checkpoint, if its
// manifest has no guides. Such a manifest has at most 64 MiB. The rest is reserved for specifications.
const MaxMessageBytes = 96 << 20

// ServerOptions makes a server apply To to the errors of its handlers and of all
// later interceptors. It also sets MaxMessageBytes.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.MaxRecvMsgSize(MaxMessageBytes),
		grpc.MaxSendMsgSize(MaxMessageBytes),
		grpc.ChainUnaryInterceptor(UnaryServer),
		grpc.ChainStreamInterceptor(StreamServer),
	}
}

// DialOptions makes a client apply From to the errors of its calls. It also sets
// MaxMessageBytes.
func DialOptions() []grpc.DialOption {
	return ExplainedDialOptions(func(_ any, broken error) error { return broken })
}

// ExplainedDialOptions is like DialOptions, but lets the client word connection errors itself.
// explain receives the request and an error that does not come from a handler of the server.
// The class of the error says whether the server may have executed the request. Errors from
// handlers stay unchanged, even if they report a broken connection of the server.
func ExplainedDialOptions(explain func(request any, broken error) error) []grpc.DialOption {
	c := client{explain}
	return []grpc.DialOption{
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
		grpc.WithChainUnaryInterceptor(c.unary),
		grpc.WithChainStreamInterceptor(c.stream),
	}
}

// UnaryServer applies To to the errors of unary calls.
func UnaryServer(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	reply, err := handler(ctx, req)
	return reply, To(err)
}

// StreamServer applies To to the errors of streaming calls. If a handler returns an error
// of the stream itself, the connection to the client is usually broken, and the client does not
// receive the status.
func StreamServer(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return To(handler(srv, stream))
}

// client converts the errors of calls to errors of package fault.
type client struct {
	explain func(request any, broken error) error
}

func (c client) unary(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	return c.from(req, invoke(ctx, method, req, reply, conn, opts...))
}

func (c client) from(request any, err error) error {
	return from(err, func(broken error) error { return c.explain(request, broken) })
}

func (c client) stream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, conn, method, opts...)
	if err != nil {
		return nil, c.from(nil, err)
	}
	return &clientStream{ClientStream: s, client: c}, nil
}

// clientStream converts the error of every operation on a stream, except io.EOF, which marks
// the end of the stream.
type clientStream struct {
	grpc.ClientStream
	client  client
	request atomic.Pointer[any] // the first message sent; later ones may be sent while another goroutine receives
}

func (s *clientStream) RecvMsg(m any) error { return s.from(s.ClientStream.RecvMsg(m)) }
func (s *clientStream) CloseSend() error    { return s.from(s.ClientStream.CloseSend()) }

func (s *clientStream) SendMsg(m any) error {
	s.request.CompareAndSwap(nil, &m)
	return s.from(s.ClientStream.SendMsg(m))
}

func (s *clientStream) from(err error) error {
	if errors.Is(err, io.EOF) {
		return err
	}
	var request any
	if first := s.request.Load(); first != nil {
		request = *first
	}
	return s.client.from(request, err)
}
