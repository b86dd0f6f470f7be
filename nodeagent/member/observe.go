package member

import (
	"time"

	"go.opentelemetry.io/otel/trace"

	"fermata/protocol/round"
	spans "fermata/protocol/timeline"
)

// observed is an action that the node's Observer will learn of. The zero value stands for one that it will not.
type observed struct {
	w     *worker
	kind  round.ActionKind
	from  phase      // in which the action began
	call  trace.Span // of the coordinator's call that has caused it; may be nil
	begun time.Time
}

// observe is called before an action, and end after it.
func (w *worker) observe(a round.Action, from phase, begun time.Time) observed {
	if w.rounds.node.Observer == nil || from == nil && a.Kind != round.PrepareGuests || a.Kind.Step() == "" {
		return observed{}
	}
	return observed{w: w, kind: a.Kind, from: from, call: w.rounds.cluster.Call.Load(), begun: begun}
}

func (o observed) end(err error) {
	if o.w == nil {
		return
	}
	to := o.w.rounds.node.Observer
	step := spans.Step{Name: string(o.kind.Step()), Begun: o.begun, Ended: time.Now()}
	switch o.kind {
	case round.CutGuests: // all steps of all guests
		step.Name = "cut"
	case round.RecordChannels: // the state machine has waited for the markers since the action before
		to.Step(o.call, spans.Step{Name: string(round.StepCloseChannels), Begun: o.w.idle, Ended: o.begun}, nil)
	}
	to.Step(o.call, step, err)
	o.w.idle = step.Ended
	if err != nil {
		return
	}
	switch s := o.from.(type) {
	case recordedSession: // all guests run again, so this prolongs no pause
		for _, g := range s.guests {
			if g.times.count > 1 {
				to.Cut(o.call, g.report, g.times.steps())
			}
		}
	case resumedSession:
		for _, g := range s.guests {
			to.Stored(g.report)
		}
	}
}

// steps returns the steps of a finished cut.
func (t *timeline) steps() []spans.Step {
	all := make([]spans.Step, t.count-1)
	for i := range all {
		all[i] = spans.Step{Name: stepNames[t.marks[i].step], Begun: t.marks[i].at, Ended: t.marks[i+1].at}
	}
	return all
}
