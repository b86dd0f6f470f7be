package timeline

import (
	"context"
	"path"
	"time"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// header is the key in the metadata of a call that names the caller's span.
const header = "traceparent"

// Outgoing returns a context whose gRPC calls continue the trace of span, which may be nil.
func Outgoing(ctx context.Context, span trace.Span) context.Context {
	if span == nil || !span.SpanContext().IsValid() {
		return ctx
	}
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(trace.ContextWithSpan(ctx, span), carrier)
	return metadata.AppendToOutgoingContext(ctx, header, carrier[header])
}

// Below returns a context whose spans are children of the span that traceparent names. It ignores a malformed text.
func Below(ctx context.Context, traceparent string) context.Context {
	return propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{header: traceparent})
}

// Incoming returns a context whose spans continue the trace of the caller, if ctx belongs to a call that has one.
func Incoming(ctx context.Context) context.Context {
	if values := metadata.ValueFromIncomingContext(ctx, header); len(values) > 0 {
		return Below(ctx, values[0])
	}
	return ctx
}

// DialOptions make each call continue the trace of the Timeline in its context, below the present step.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
			invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			return invoke(Outgoing(ctx, From(ctx).Span()), method, req, reply, cc, opts...)
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn,
			method string, open grpc.Streamer, opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(Outgoing(ctx, From(ctx).Span()), desc, cc, method, opts...)
		}),
	}
}

// ServerOptions give a span to each call that continues a trace; see Serving. They begin no trace. If tracer is nil,
// there are no options.
func ServerOptions(tracer trace.Tracer) []grpc.ServerOption {
	if tracer == nil {
		return nil
	}
	serve := func(ctx context.Context, method string, handle func(context.Context) error) error {
		below := Incoming(ctx)
		if !trace.SpanContextFromContext(below).IsSampled() {
			return handle(ctx)
		}
		ctx, span := tracer.Start(below, path.Base(method), trace.WithSpanKind(trace.SpanKindServer))
		err := handle(ctx)
		Finish(span, time.Now(), err)
		return err
	}
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, info *grpc.UnaryServerInfo,
			handler grpc.UnaryHandler,
		) (reply any, err error) {
			err = serve(ctx, info.FullMethod, func(ctx context.Context) (err error) {
				reply, err = handler(ctx, req)
				return err
			})
			return reply, err
		}),
		grpc.ChainStreamInterceptor(func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo,
			handler grpc.StreamHandler,
		) error {
			return serve(stream.Context(), info.FullMethod, func(ctx context.Context) error {
				return handler(srv, &tracedStream{ServerStream: stream, ctx: ctx})
			})
		}),
	}
}

// Serving returns the span that ServerOptions have given to the call of ctx, or nil.
func Serving(ctx context.Context) trace.Span {
	if span := trace.SpanFromContext(ctx); span.IsRecording() {
		return span
	}
	return nil
}

// tracedStream replaces the context of a stream.
type tracedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *tracedStream) Context() context.Context { return s.ctx }
