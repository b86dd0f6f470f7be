package incarnate

import (
	"context"

	"fermata/protocol/api"
	"fermata/protocol/timeline"
)

// stepRecord is a step of a Raise that calls no node.
const stepRecord = "record"

// follow makes the Raise continue the timeline of the operation that ctx belongs to, if there is one.
func (r *Raise) follow(ctx context.Context) {
	if t := timeline.From(ctx); t != nil {
		r.steps = t
	} else if r.steps == nil {
		r.steps = timeline.New(nil, nil)
	}
	r.steps.Backdate(r.made)
}

// Timeline returns the steps so far. It is nil before Check and Run.
func (r *Raise) Timeline() *timeline.Timeline { return r.steps }

// step begins a step that the operator sees.
func (r *Raise) step(name string) {
	r.steps.Begin(name)
	r.Progress(&api.Event{Step: name})
}
