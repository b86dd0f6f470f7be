package incarnate

import (
	"slices"
	"time"

	"fermata/protocol/api"
)

// Steps of a Raise that call no node.
const (
	stepPlan   = "plan"
	stepRecord = "record"
)

// steps measures the steps of a Raise. A step that is repeated adds to its first time.
type steps struct {
	names []string
	took  []time.Duration
	now   int // index of the present step
	since time.Time
}

// begin ends the present step, and begins one.
func (s *steps) begin(name string) {
	now := time.Now()
	if len(s.names) > 0 {
		s.took[s.now] += now.Sub(s.since)
	}
	if s.now, s.since = slices.Index(s.names, name), now; s.now < 0 {
		s.now, s.names, s.took = len(s.names), append(s.names, name), append(s.took, 0)
	}
}

// all returns the times so far.
func (s *steps) all() (times []*api.StepTime) {
	s.begin(s.names[s.now])
	for i, name := range s.names {
		times = append(times, &api.StepTime{Step: name, Us: uint64(s.took[i].Microseconds())})
	}
	return times
}

// step begins a step that the operator sees.
func (r *Raise) step(name string) {
	r.steps.begin(name)
	r.Progress(&api.Event{Step: name})
}
