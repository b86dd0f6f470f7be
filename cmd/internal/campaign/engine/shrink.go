package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/search"
	"fermata/cmd/internal/campaign/trial"
	"fermata/internal/plural"
	"fermata/protocol/fault"
)

// ErrNotRepeated says that there is nothing to shrink, because the faults of a failed trial do not make it fail again.
var ErrNotRepeated = errors.New("has not repeated")

var errBudget = errors.New("the budget is spent")

// shrinking judges candidates for a smaller plan. It stores none of its trials.
type shrinking struct {
	*Engine
	lane          *lane
	order         trial.Order
	result        outcome.Shrunk
	tries, budget int
	failures      int              // in tries trials of the faults with which the search began
	blunt         []scenario.Fault // the fewest faults so far, as they were when the last other one was dropped
	rejected      map[string]bool  // candidates
}

// Shrink searches for the smallest faults with which the first failed check of a trial fails again. The future does
// not repeat, so a candidate has so many tries to fail, and the search at most budget trials. The result becomes a
// new plan with tries trials. An interrupted search continues from the smallest faults that it had found.
func (e *Engine) Shrink(ctx context.Context, t outcome.Trial, tries, budget int) (outcome.Shrunk, error) {
	if failedCheck(t) == "" {
		return outcome.Shrunk{}, fault.New(fault.Invalid, "trial %d has not failed; its verdict is %s", t.Number, t.Verdict)
	}
	if t.Crash != nil {
		return outcome.Shrunk{}, fault.WithHint(fault.New(fault.Invalid, "trial %d has checked a crash state", t.Number),
			"the report names the smallest set of lost writes already")
	}
	if err := e.Prepare(ctx); err != nil {
		return outcome.Shrunk{}, err
	}
	plan := PlanOf(t)
	lastTrial, _ := e.Results.Last()
	s := &shrinking{
		Engine: e, lane: e.lane(), order: trial.Order{Number: lastTrial + 1, Plan: plan, Root: e.Results.Path},
		result: outcome.Shrunk{Trial: t.Number, Check: failedCheck(t), Before: plan.Texts()},
		tries:  tries, budget: budget, rejected: map[string]bool{},
	}
	var err error
	if plan.Faults, err = s.search(ctx); err != nil {
		return s.result, err
	}
	if err := e.leave(ctx, s.lane); err != nil {
		return s.result, err
	}
	if err := s.confirm(ctx, plan, "shrunk"); err != nil {
		return s.result, err
	}
	// With few tries, luck may have let faults through that are too short to strike reliably.
	shortest := plan.YAML()
	if plan.Faults = s.blunt; s.result.Plan.Failed == 0 && plan.YAML() != shortest {
		s.result.Minimal, e.Results.State.Shrinking[t.Number] = false, s.blunt
		if err := s.confirm(ctx, plan, "shrunk less"); err != nil {
			return s.result, err
		}
	}
	if s.result.Minimal {
		delete(e.Results.State.Shrinking, t.Number)
	}
	return s.result, e.Results.Save()
}

// confirm stores a plan with trials of its own, and makes it the result.
func (s *shrinking) confirm(ctx context.Context, plan scenario.Plan, how string) error {
	lastTrial, lastPlan := s.Results.Last()
	plan.Number, plan.Name = max(lastPlan, s.File.Plans())+1, fmt.Sprintf("trial %d, %s", s.result.Trial, how)
	if err := s.Repeat(ctx, plan, s.tries); err != nil {
		return err
	}
	c, err := s.Results.Summary(s.File, lastTrial)
	if err != nil {
		return err
	}
	s.result.Plan, s.result.YAML = c.Plans[0], plan.YAML()
	s.result.Plan.Command = s.Command(s.result.Plan.Trial)
	return nil
}

func (s *shrinking) search(ctx context.Context) ([]scenario.Fault, error) {
	state := &s.Results.State
	faults, resumed := state.Shrinking[s.result.Trial]
	if !resumed {
		faults = s.order.Plan.Faults
	}
	for range s.tries {
		if failed, err := s.try(ctx, faults); failed {
			s.failures++
		} else if err != nil && !errors.Is(err, errBudget) {
			return nil, err
		}
	}
	if s.failures == 0 && resumed && s.result.Trials < s.budget { // luck had let these faults through
		delete(state.Shrinking, s.result.Trial)
		return s.search(ctx)
	}
	if s.failures == 0 && !resumed {
		return nil, fault.WithHint(fault.New(fault.Aborted, "the failure of trial %d %w in %s", s.result.Trial,
			ErrNotRepeated, plural.Count(s.result.Trials, "trial")), "allow more with --tries and --budget")
	}
	s.failures, s.blunt = max(s.failures, 1), faults
	faults, err := search.Shrink(faults,
		func(f scenario.Fault) []scenario.Fault { return f.Simpler(state.Guests) },
		func(candidate []scenario.Fault) (bool, error) { return s.accept(ctx, candidate) })
	if s.result.Minimal = err == nil; errors.Is(err, errBudget) {
		err = nil
	}
	return faults, err
}

// accept stores a candidate if it fails as often as the faults did at first. If one failure were enough, the search
// would end with faults so short that they hardly ever hit. To be rid of a whole fault, half as often will do.
func (s *shrinking) accept(ctx context.Context, faults []scenario.Fault) (bool, error) {
	key, missing := scenario.Plan{Faults: faults}.YAML(), s.failures
	if len(faults) < len(s.blunt) {
		missing = (missing + 1) / 2
	}
	for left := s.tries; missing > 0; left-- {
		if s.rejected[key] || left < missing {
			s.rejected[key] = true
			return false, nil
		}
		if failed, err := s.try(ctx, faults); err != nil {
			return false, err
		} else if failed {
			missing--
		}
	}
	state := &s.Results.State
	if state.Shrinking == nil {
		state.Shrinking = map[int][]scenario.Fault{}
	}
	if state.Shrinking[s.result.Trial] = faults; len(faults) < len(s.blunt) {
		s.blunt = faults
	}
	return true, s.Results.Save()
}

// try runs one trial, and reports whether the check has failed.
func (s *shrinking) try(ctx context.Context, faults []scenario.Fault) (bool, error) {
	if s.result.Trials >= s.budget {
		return false, errBudget
	}
	o := s.order
	o.Plan.Faults = faults
	s.result.Trials++
	s.Observer.Doing(fmt.Sprintf("try %d, with %s", s.result.Trials, Faults(o.Plan.Texts())))
	t, err := s.lane.run(ctx, s.Results.State.Checkpoint, o)
	return err == nil && fails(t, s.result.Check), err
}

// failedCheck returns the name of the check that has made a trial fail, or "".
func failedCheck(t outcome.Trial) string {
	i := slices.IndexFunc(t.Checks, func(c outcome.Check) bool { return c.Verdict == outcome.Fail })
	if i < 0 || t.Verdict != outcome.Fail {
		return ""
	}
	return t.Checks[i].Name
}

// fails reports whether a trial has failed, and a check with it.
func fails(t outcome.Trial, check string) bool {
	return t.Verdict == outcome.Fail &&
		slices.ContainsFunc(t.Checks, func(c outcome.Check) bool { return c.Verdict == outcome.Fail && c.Name == check })
}

// Faults joins the texts of faults to one line.
func Faults(texts []string) string {
	if len(texts) == 0 {
		return "no faults"
	}
	return strings.Join(texts, "; ")
}
