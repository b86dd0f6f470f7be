// Package timeline divides an operation into named steps. Its report, its log line, the metrics and the spans of its
// trace all get their times from one Timeline, so they agree.
//
// The package also carries a trace from one process to the next, in the metadata of gRPC calls (W3C Trace Context).
// Work that is not traced has no span, and functions that get a nil span do nothing.
package timeline

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	"fermata/protocol/api"
)

// Plan is the step from the beginning of an operation until the first step that it names.
const Plan = "plan"

// Step is one span of time. A name may occur several times in a Timeline.
type Step struct {
	Name         string
	Begun, Ended time.Time
}

// Took returns the duration of the step.
func (s Step) Took() time.Duration { return s.Ended.Sub(s.Begun) }

// Timeline holds the steps of one operation. A step ends when the next one begins. All methods accept a nil Timeline,
// which records nothing.
//
// Concurrency: safe for use by several goroutines.
type Timeline struct {
	span  trace.Span // of the operation; may be nil; immutable
	ended func(Step) // may be nil; immutable

	mu    sync.Mutex
	begun time.Time  // guarded by mu
	steps []Step     // the last one lasts as long as its Ended is zero; guarded by mu
	inner trace.Span // of that step; may be nil; guarded by mu
}

// New returns the timeline of an operation that begins now. Each step becomes a child of span, and is passed to ended,
// which must not block. Both may be nil.
func New(span trace.Span, ended func(Step)) *Timeline {
	return &Timeline{span: span, ended: ended, begun: time.Now()}
}

// Backdate moves the beginning of the operation to an earlier time, unless a step has begun.
func (t *Timeline) Backdate(begun time.Time) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.steps) == 0 && begun.Before(t.begun) {
		t.begun = begun
	}
}

// Begin ends the present step and begins another, unless that is the present one.
func (t *Timeline) Begin(name string) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.steps) == 0 {
		t.begin(Plan, t.begun)
	}
	if last := t.steps[len(t.steps)-1]; last.Name != name || !last.Ended.IsZero() {
		now := time.Now()
		t.end(now)
		t.begin(name, now)
	}
}

func (t *Timeline) begin(name string, at time.Time) {
	t.steps, t.inner = append(t.steps, Step{Name: name, Begun: at}), Start(t.span, name, at)
}

// End ends the present step. Another one may still begin, for work that outlasts the operation.
func (t *Timeline) End() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.end(time.Now())
}

func (t *Timeline) end(at time.Time) {
	if len(t.steps) == 0 || !t.steps[len(t.steps)-1].Ended.IsZero() {
		return
	}
	last := &t.steps[len(t.steps)-1]
	last.Ended = at
	Finish(t.inner, at, nil)
	t.inner = nil
	if t.ended != nil {
		t.ended(*last)
	}
}

// Times returns how long each step that has ended took, in the order in which they first began. A step that was
// repeated has the sum of its times.
func (t *Timeline) Times() (times []*api.StepTime) {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.steps {
		if s.Ended.IsZero() {
			continue
		}
		i := slices.IndexFunc(times, func(sum *api.StepTime) bool { return sum.GetStep() == s.Name })
		if i < 0 {
			i, times = len(times), append(times, &api.StepTime{Step: s.Name})
		}
		times[i].Us += uint64(s.Took().Microseconds())
	}
	return times
}

// Span returns the span of the present step, or else that of the operation, or nil.
func (t *Timeline) Span() trace.Span {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.inner != nil {
		return t.inner
	}
	return t.span
}

type key struct{}

// Into returns a context for work that belongs to t.
func Into(ctx context.Context, t *Timeline) context.Context { return context.WithValue(ctx, key{}, t) }

// From returns the timeline to which the work of ctx belongs, or nil.
func From(ctx context.Context) *Timeline {
	t, _ := ctx.Value(key{}).(*Timeline)
	return t
}
