package engine

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/trial"
)

// loadSlack is how much longer than a trial its load may run without faults.
const loadSlack = 5 * time.Second

// faultless remembers what has become of the load without faults.
type faultless struct {
	running sync.Mutex // held while a lane finds out

	mu       sync.Mutex
	failures map[string]string // as in trial.Order; guarded by mu
}

func (f *faultless) known() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.failures)
}

func (f *faultless) learn(t outcome.Trial) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.failures == nil {
		f.failures = map[string]string{}
	}
	for _, l := range t.Loads {
		f.failures[l.Name] = l.Failure
	}
}

// try runs a trial. If all that a pass lacks is evidence that the load works at all, it runs the load without faults,
// and then the trial again.
func (e *Engine) try(
	ctx context.Context, l *lane, way trial.Way, checkpoint string, o trial.Order,
) (outcome.Trial, error) {
	o.Faultless = e.faultless.known()
	t, err := l.runAs(ctx, way, checkpoint, o)
	if err != nil || len(t.Unproven) == 0 {
		return t, err
	}
	if err := e.tryLoad(ctx, l, o, t); err != nil {
		return outcome.Trial{}, err
	}
	if t.Step != nil && t.Step.Checkpoint != "" {
		if err := deleteCheckpoint(ctx, e.Operator, t.Step.Checkpoint); err != nil {
			return outcome.Trial{}, err
		}
	}
	o.Faultless = e.faultless.known()
	return l.runAs(ctx, way, checkpoint, o)
}

// tryLoad runs the load of a trial without faults, unless another lane has done so meanwhile.
func (e *Engine) tryLoad(ctx context.Context, l *lane, o trial.Order, t outcome.Trial) error {
	e.faultless.running.Lock()
	defer e.faultless.running.Unlock()
	known := e.faultless.known()
	if !slices.ContainsFunc(t.Unproven, func(name string) bool { _, tried := known[name]; return !tried }) {
		return nil
	}
	e.Observer.Doing("running the load without faults, to see that it works")
	o.Plan.Faults, o.Keep = nil, false
	longest := time.Duration(t.DurationUS)*time.Microsecond + loadSlack
	alone, err := l.runAs(ctx, trial.LoadAlone(longest), e.Results.State.Checkpoint, o)
	e.faultless.learn(alone)
	return err
}
