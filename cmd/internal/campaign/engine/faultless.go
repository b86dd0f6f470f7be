package engine

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/trial"
)

// loadSlack is how much longer than a trial its pending load runs without faults.
const loadSlack = 5 * time.Second

// faultless remembers what has become of the load without faults.
type faultless struct {
	mu    sync.Mutex              // is also held while a lane finds out
	loads map[string]outcome.Load // by name; guarded by mu
}

// known spares a trial from keeping evidence that prove would only delete.
func (f *faultless) known() map[string]outcome.Load {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.loads)
}

// learn takes in a run without faults. The caller holds mu, or is alone.
func (f *faultless) learn(loads []outcome.Load) {
	if f.loads == nil {
		f.loads = map[string]outcome.Load{}
	}
	for _, load := range loads {
		if known, tried := f.loads[load.Name]; !tried || known.Pending {
			f.loads[load.Name] = load
		}
	}
}

// try runs a trial. If all that its verdict lacks is evidence that the load works at all, it gets that.
func (e *Engine) try(
	ctx context.Context, l *lane, way trial.Way, checkpoint string, o trial.Order,
) (outcome.Trial, error) {
	o.Faultless = e.faultless.known()
	t, err := l.runAs(ctx, way, checkpoint, o)
	if err == nil {
		_, err = e.prove(ctx, l, &t)
	}
	return t, err
}

// prove judges a trial again by what its load does without faults. ran says that it has used the lane to find out.
func (e *Engine) prove(ctx context.Context, l *lane, t *outcome.Trial) (ran bool, err error) {
	if len(t.Unproven) == 0 {
		return false, nil
	}
	e.faultless.mu.Lock()
	defer e.faultless.mu.Unlock()
	if t.Rejudge(t, e.faultless.loads); len(t.Unproven) > 0 {
		if err := e.runLoad(ctx, l, *t); err != nil {
			return true, err
		}
		t.Rejudge(t, e.faultless.loads)
		ran = true
	}
	if t.Verdict == outcome.Pass {
		t.Evidence, err = nil, e.dropFiles(t.Number)
	}
	return ran, err
}

// runLoad runs the load of a trial without faults. That is stored as a trial only if it fails. The caller holds the
// mutex.
func (e *Engine) runLoad(ctx context.Context, l *lane, of outcome.Trial) error {
	e.Observer.Doing("running the load without faults, to see that it works")
	longest := time.Duration(of.DurationUS)*time.Microsecond + loadSlack
	if slices.ContainsFunc(of.Unproven, func(l outcome.Load) bool { return !l.Pending }) {
		longest = 0 // it might fail by itself at any time
	}
	o := e.order(scenario.Plan{Name: "load without faults", Seed: of.Seed})
	t, err := l.runAs(ctx, trial.LoadAlone(longest), e.Results.State.Checkpoint, o)
	if err != nil {
		return err
	}
	e.faultless.learn(t.Loads)
	if t.Verdict != outcome.Fail {
		return e.dropFiles(o.Number)
	}
	_, lastPlan := e.Results.Last()
	t.Plan = max(lastPlan, e.File.Plans(), of.Plan) + 1
	return e.store(t)
}

func (e *Engine) dropFiles(trial int) error { return os.RemoveAll(e.dirOf(trial)) }
