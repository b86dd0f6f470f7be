// Package observe turns what a coordinator does into metrics, traces and log lines. It changes nothing, and no work
// waits for it.
//
// Invariant: the number of series does not grow with the number of jobs, guests or healthy nodes.
package observe

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/timeline"
)

// Config holds what an Observer needs.
type Config struct {
	Metrics prometheus.Registerer // nil: no metrics
	Tracer  trace.Tracer          // nil: no traces
	Logger  hclog.Logger          // required
}

// Observer observes one coordinator, over all its terms.
//
// Concurrency: safe for use by several goroutines.
type Observer struct {
	cfg     Config                 // immutable
	work    *work                  // nil without metrics; immutable
	leading atomic.Pointer[tenure] // nil unless the coordinator leads and has metrics
}

// New returns an Observer, and registers its metrics.
func New(cfg Config) (*Observer, error) {
	o := &Observer{cfg: cfg}
	if cfg.Metrics == nil {
		return o, nil
	}
	o.work = newWork()
	errs := []error{cfg.Metrics.Register(state{o})}
	for _, c := range o.work.collectors() {
		errs = append(errs, cfg.Metrics.Register(c))
	}
	return o, errors.Join(errs...)
}

// Begin implements history.Observer. The context has a new timeline.
func (o *Observer) Begin(ctx context.Context, op *api.Operation) (context.Context, func(history.Result, error)) {
	var stepped func(timeline.Step)
	if o.work != nil {
		stepped = func(s timeline.Step) { o.work.steps.WithLabelValues(op.GetKind(), s.Name).Observe(s.Took().Seconds()) }
	}
	span := o.span(ctx, op)
	steps := timeline.New(span, stepped)
	return timeline.Into(ctx, steps), func(result history.Result, err error) {
		steps.End()
		times, outcome := steps.Times(), outcomeOf(ctx, op, err)
		if o.work != nil {
			o.work.ended(op, outcome)
			if op.GetKind() == history.DrainCheckpoint { // it pauses nobody
				o.work.count(result.Report.GetCheckpoint())
			} else if len(times) > 0 { // otherwise a repeated request has got an earlier result
				o.work.achieved(result.Report)
			}
		}
		if t := o.leading.Load(); t != nil {
			t.repository.ended(op, result, err)
		}
		if span != nil && result.Checkpoint != "" {
			span.SetAttributes(timeline.Checkpoint.String(result.Checkpoint))
		}
		timeline.Finish(span, time.Now(), err)
		if len(times) > 0 && op.GetKind() != scheduledTransient {
			o.log(op, outcome, times, span)
		}
	}
}

// span begins the span of an operation: below the operation that it is a part of, or else below the caller's span.
func (o *Observer) span(ctx context.Context, op *api.Operation) trace.Span {
	if o.cfg.Tracer == nil {
		return nil
	}
	if outer := timeline.From(ctx).Span(); outer != nil {
		ctx = trace.ContextWithSpan(ctx, outer)
	} else {
		ctx = timeline.Incoming(ctx)
	}
	_, span := o.cfg.Tracer.Start(ctx, op.GetKind(), trace.WithAttributes(
		timeline.Operation.String(op.GetId()), timeline.Cluster.String(op.GetCluster()), timeline.By.String(op.GetBy())))
	return span
}

func (o *Observer) log(op *api.Operation, outcome string, times []*api.StepTime, span trace.Span) {
	log := o.cfg.Logger.With("cluster", op.GetCluster(), "operation", op.GetId(), "outcome", outcome)
	if span != nil {
		log = log.With("trace-id", span.SpanContext().TraceID().String())
	}
	var steps []any // hclog's keys and values
	for _, t := range times {
		steps = append(steps, t.GetStep(), time.Duration(t.GetUs())*time.Microsecond)
	}
	log.Info("steps of an operation", steps...)
}

// The outcomes of operations.
const (
	done      = "done"
	failed    = "failed"
	cancelled = "cancelled"
	deferred  = "deferred" // automatic work that had to wait for its turn, or gave way
)

func outcomeOf(ctx context.Context, op *api.Operation, err error) string {
	busy := fault.ClassOf(err) == fault.Busy || fault.ClassOf(context.Cause(ctx)) == fault.Busy
	switch {
	case err == nil:
		return done
	case busy && op.GetBy() == history.Automatic:
		return deferred
	case op.GetState() == api.OperationState_OPERATION_STATE_CANCELLED:
		return cancelled
	}
	return failed
}

// Recorded implements history.Observer.
func (o *Observer) Recorded(e *api.HistoryEntry) {
	if o.work == nil {
		return
	}
	o.work.events.WithLabelValues(e.GetKind()).Inc()
	if t := o.leading.Load(); t != nil {
		t.repository.note(e)
	}
}
