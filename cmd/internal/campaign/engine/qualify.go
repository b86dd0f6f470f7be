package engine

import (
	"context"
	"errors"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/trial"
	"fermata/protocol/fault"
)

// Qualify surveys a campaign that needs it, and runs its control alone. It reports whether trials with faults would
// mean anything. If not, a stored trial says why, and the campaign stays without a survey.
func (e *Engine) Qualify(ctx context.Context) (fit bool, err error) {
	state := &e.Results.State
	if state.Survey != nil {
		e.File.Fit(*state.Survey)
	}
	if state.Survey != nil || !e.File.NeedsSurvey() {
		return true, nil
	}
	if err := e.Prepare(ctx); err != nil {
		return false, err
	}
	control := scenario.Plan{Number: e.File.Plans() + 1, Name: "load without faults", Seed: 1}
	if e.File.Control {
		control = e.File.Plan(e.File.ControlPlan(), state.Guests)
	}
	e.Observer.Doing("running the load without faults, to see what it does")
	l, o, found := e.lane(), e.order(control), scenario.Survey{}
	t, err := l.runAs(ctx, trial.Survey(&found), state.Checkpoint, o)
	if err != nil {
		return false, err
	}
	if t.Verdict != outcome.Pass {
		return false, e.store(t)
	}
	if e.File.Draw.Default && len(found.Running) == 0 {
		return false, fault.New(fault.Invalid, "the programs of all services have ended, so no fault could hit one")
	}
	e.faultless.learn(t.Loads)
	// The control also shows whether the load has left something on this machine that spoils the next trial.
	if e.File.Fit(found); e.File.Control && state.Inputs.Mode == results.Planned {
		e.Observer.Doing("running the control")
		if t, err = e.try(ctx, l, trial.Run, state.Checkpoint, o); err == nil {
			err = e.store(t)
		}
		if err != nil || t.Verdict != outcome.Pass {
			return false, err
		}
	}
	state.Survey = &found
	return true, errors.Join(e.Results.Save(), e.leave(ctx, l))
}
