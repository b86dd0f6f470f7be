package injector

import (
	"context"
	"slices"
	"time"

	"fermata/nodeagent/fencer"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

// A fault's times count from the arrival of its request. But a busy node may need longer to begin a fault than that is
// to last, so the agent that has begun it makes up for this lag. Sentries, the next agent, and a fault that follows at
// the same guest go by the arrival.
//
// maxLag leaves most of a sentry's patience for undoing the fault.
const maxLag = sentry.Grace / 3

func (e *entry) deadline() time.Duration { return e.arrived + millis(e.fault.GetForMs()) }

// until returns what is left of so many milliseconds that count from a moment.
func (e *entry) until(from time.Duration, ms uint64) time.Duration {
	if e.failed.Load() != nil {
		return 0
	}
	return millis(ms) - min(max(fencer.Now()-from, 0), millis(ms)) // the clock starts again with the host
}

// left returns the time until the deadline.
func (e *entry) left() time.Duration { return e.until(e.arrived, e.fault.GetForMs()) }

// start returns the moment from which this agent counts the fault's times.
func (e *entry) start() time.Duration {
	if e.onWire() { // it has no sentry
		return max(e.begun, e.arrived)
	}
	return min(max(e.begun, e.arrived), e.arrived+maxLag)
}

func (e *entry) overdue() bool {
	return e.state.Load().GetActive() && e.until(e.start(), e.fault.GetForMs()) == 0
}

// yields reports whether the fault is to end before another begins. Those on the wire stand in nobody's way.
func (e *entry) yields(next *api.Fault) bool {
	shared := !e.onWire() && injection.PlaceOf(next) != injection.Wire &&
		slices.ContainsFunc(e.fault.GetGuests(), func(g string) bool { return slices.Contains(next.GetGuests(), g) })
	return e.overdue() || shared && e.state.Load().GetActive() && e.left() == 0
}

// due reports whether the time for a fault's second part has come, and no sentry can have undone the first.
func (e *entry) due() bool {
	if kind, _ := kindOf(e.fault); kind.later == nil || e.failed.Load() != nil {
		return false
	}
	guarded := e.left() > 0 || e.begun > 0 && fencer.Now() < e.deadline()+overtime
	return guarded && e.until(e.arrived, e.fault.GetAfterMs()) == 0
}

// answerBy is how long after its arrival the answer to a request may be kept back. The coordinator waits for 9 s.
const answerBy = 5 * time.Second

// awaitLater waits for a second part that follows the first at once. Callers take a guest for down when they have the
// answer: if they ended its connections before the power has failed, its programs could tidy up.
func (e *entry) awaitLater(ctx context.Context) {
	if e.fault.GetAfterMs() > 0 || !e.due() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, e.arrived+answerBy-fencer.Now())
	defer cancel()
	_ = wait.Backoff(ctx, time.Millisecond, 5*time.Millisecond, func() (bool, error) { // the watch goes on in any case
		return e.state.Load().GetHits() > 0 || e.hasEnded() || e.failed.Load() != nil, nil
	})
}
