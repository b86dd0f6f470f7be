package timeline_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"

	"fermata/protocol/timeline"
)

func TestTimeline_ReportMetricsAndSpansAgree(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	_, root := sdk.NewTracerProvider(sdk.WithSpanProcessor(spans)).Tracer("test").Start(t.Context(), "restart")
	var steps []timeline.Step
	line := timeline.New(root, func(s timeline.Step) { steps = append(steps, s) })
	begun := time.Now().Add(-time.Hour)
	line.Backdate(begun)
	for _, name := range []string{"create", "create", "destroy", "create"} {
		line.Begin(name)
	}
	line.End()
	line.End()

	if len(steps) != 4 || len(spans.Ended()) != 4 || !steps[0].Begun.Equal(begun) {
		t.Fatalf("steps %v and %d spans, want four of each, from %s on", steps, len(spans.Ended()), begun)
	}
	sums := map[string]uint64{}
	for i, span := range spans.Ended() {
		s := steps[i]
		sums[s.Name] += uint64(s.Took().Microseconds())
		if span.Name() != s.Name || !span.StartTime().Equal(s.Begun) || !span.EndTime().Equal(s.Ended) ||
			!span.Parent().Equal(root.SpanContext()) || i > 0 && !s.Begun.Equal(steps[i-1].Ended) {
			t.Errorf("step %v has the span %s from %s to %s, or leaves a gap", s, span.Name(), span.StartTime(), span.EndTime())
		}
	}
	var names []string
	for _, sum := range line.Times() {
		if names = append(names, sum.GetStep()); sum.GetUs() != sums[sum.GetStep()] {
			t.Errorf("the report has %v, want %d", sum, sums[sum.GetStep()])
		}
	}
	if want := []string{timeline.Plan, "create", "destroy"}; !slices.Equal(names, want) {
		t.Errorf("the report has the steps %v, want %v", names, want)
	}
}

func TestIncoming_ContinuesOutgoing(t *testing.T) {
	_, span := sdk.NewTracerProvider().Tracer("test").Start(t.Context(), "caller")
	sent, _ := metadata.FromOutgoingContext(timeline.Outgoing(t.Context(), span))
	got := trace.SpanContextFromContext(timeline.Incoming(metadata.NewIncomingContext(t.Context(), sent)))
	if !got.Equal(span.SpanContext().WithRemote(true)) {
		t.Errorf("the server continues %v, want %v", got, span.SpanContext())
	}
	if trace.SpanContextFromContext(timeline.Below(t.Context(), "00-nonsense")).IsValid() {
		t.Error("a malformed parent was accepted")
	}
}

func TestUntraced_AllocatesNothing(t *testing.T) {
	ctx, failure := context.Background(), errors.New("failure")
	var latest timeline.Latest
	allocations := testing.AllocsPerRun(100, func() {
		latest.Store(timeline.Serving(ctx))
		timeline.From(ctx).Begin("cut")
		timeline.Outgoing(ctx, timeline.From(ctx).Span())
		timeline.Step{Name: "cut"}.Record(latest.Load(), failure)
	})
	if allocations != 0 || timeline.ServerOptions(nil) != nil {
		t.Errorf("%v allocations, and the options %v; want none", allocations, timeline.ServerOptions(nil))
	}
}
