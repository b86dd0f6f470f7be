package timeline

import (
	"context"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Scope names the tracer of all spans.
const Scope = "fermata"

// Attributes of spans.
const (
	Cluster    attribute.Key = "fermata.cluster"
	Guest      attribute.Key = "fermata.guest"
	Operation  attribute.Key = "fermata.operation"
	By         attribute.Key = "fermata.by"
	Checkpoint attribute.Key = "fermata.checkpoint"
	Way        attribute.Key = "fermata.way" // of restoring a guest

	errorType attribute.Key = "error.type" // from OpenTelemetry's semantic conventions
)

// maxReason bounds the error text of a span, in bytes. The error of a round can name a thousand nodes.
const maxReason = 1500

// Start begins a child of parent. It returns nil if parent is nil.
func Start(parent trace.Span, name string, at time.Time) trace.Span {
	if parent == nil {
		return nil
	}
	ctx := trace.ContextWithSpan(context.Background(), parent)
	_, span := parent.TracerProvider().Tracer(Scope).Start(ctx, name, trace.WithTimestamp(at))
	return span
}

// Finish ends a span, which may be nil. err is the result of its work.
func Finish(span trace.Span, at time.Time, err error) {
	if span == nil {
		return
	}
	if err != nil {
		span.SetAttributes(errorType.String(fault.ClassOf(err).String()))
		span.SetStatus(codes.Error, text.Clip(text.Shown(text.OneLine(err)), maxReason))
	}
	span.End(trace.WithTimestamp(at))
}

// Record adds a step that has ended to a trace, and returns its span. It returns nil if parent is nil.
func (s Step) Record(parent trace.Span, err error, attributes ...attribute.KeyValue) trace.Span {
	span := Start(parent, s.Name, s.Begun)
	if span != nil {
		span.SetAttributes(attributes...)
		Finish(span, s.Ended, err)
	}
	return span
}

// Latest passes a span to another goroutine. The zero value holds nil.
type Latest struct{ span atomic.Pointer[trace.Span] }

// Store replaces the span, which may be nil.
func (l *Latest) Store(span trace.Span) {
	if span == nil {
		l.span.Store(nil)
		return
	}
	held := span // only this path allocates
	l.span.Store(&held)
}

// Load returns the span.
func (l *Latest) Load() trace.Span {
	if span := l.span.Load(); span != nil {
		return *span
	}
	return nil
}
