package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/search"
	"fermata/cmd/internal/campaign/trial"
)

// exploration is a search from checkpoints. All that it knows follows from the stored trials, and from the checkpoints
// that exist.
type exploration struct {
	*Engine
	frontier search.Frontier
	states   map[int]*explored // by the trial that has reached them; 0 is the campaign's checkpoint
	steps    int
	control  outcome.Tally
	failed   *outcome.Trial // the first
	repeats  int            // of its plan, from the campaign's checkpoint
}

type explored struct {
	outcome.Trial
	tried map[string]int // by scenario.Shape; a pass counts twice, so faults that may have missed come again first
}

// changeTo returns the change from this state to a signature.
func (s *explored) changeTo(signature outcome.Signature) search.Change {
	return search.Change{From: key(s.Step.Signature), To: key(signature)}
}

func key(s outcome.Signature) string { return fmt.Sprintf("%q", map[string]string(s)) } // fmt sorts the keys

// Explore runs as many trials as the file draws plans. Each adds faults to a rare state, and keeps a checkpoint if that
// leads to a new one. The search ends at the first failure, whose path is then confirmed from the beginning.
func (e *Engine) Explore(ctx context.Context) error {
	if e.Results.State.Finished {
		return nil
	}
	if err := e.Prepare(ctx); err != nil {
		return err
	}
	l := e.lane()
	if err := e.signFirst(ctx, l); err != nil {
		return err
	}
	first := &explored{tried: map[string]int{}}
	first.Step = &outcome.Step{Checkpoint: e.Results.State.Checkpoint, Signature: e.Results.State.Signature}
	x := &exploration{Engine: e, states: map[int]*explored{0: first}}
	x.frontier.Add(0, 0, first.changeTo(first.Step.Signature))
	if err := x.recall(ctx); err != nil {
		return err
	}
	e.Observer.Doing("exploring from " + e.Results.State.Checkpoint)
	for x.failed == nil && x.steps < e.File.Draw.Plans {
		if err := x.step(ctx, l); err != nil {
			return resumable(err)
		}
	}
	if x.failed != nil && x.repeats < e.File.Confirm {
		if err := errors.Join(x.leave(ctx, l), e.Repeat(ctx, PlanOf(*x.failed), e.File.Confirm-x.repeats)); err != nil {
			return resumable(err)
		}
	}
	e.Results.State.Finished = true
	return e.Results.Save()
}

// signFirst finds the signature of a checkpoint that the campaign has not taken itself. Its consoles are empty.
func (e *Engine) signFirst(ctx context.Context, l *lane) (err error) {
	state := &e.Results.State
	if last, _ := e.Results.Last(); last > 0 || e.File.HasSpec() || len(e.File.Explore.Probes) == 0 {
		return nil
	}
	dir := e.dirOf(0)
	if err := errors.Join(os.MkdirAll(dir, 0o700), l.start(ctx, state.Checkpoint)); err != nil {
		return err
	}
	if state.Signature, err = trial.Sign(ctx, l.Stage, dir); err != nil {
		return attempt("find the state of "+state.Checkpoint, err)
	}
	return errors.Join(os.RemoveAll(dir), e.Results.Save())
}

// recall goes through the stored trials, and deletes the checkpoints that an interrupted one has left.
func (x *exploration) recall(ctx context.Context) error {
	intact, err := x.ownCheckpoints(ctx, trial.StateLabel)
	if err != nil {
		return err
	}
	for t, err := range x.Results.Trials() {
		if err != nil {
			return err
		}
		if t.Step != nil {
			x.learn(t)
		} else if x.failed != nil && t.Plan == x.failed.Plan {
			x.repeats++
		}
	}
	for number, s := range x.states {
		if number > 0 && !intact[s.Step.Checkpoint] {
			x.frontier.Close(number)
		}
		delete(intact, s.Step.Checkpoint)
	}
	return x.trim(ctx, slices.Collect(maps.Keys(intact)))
}

// learn takes in a trial of the search.
func (x *exploration) learn(t outcome.Trial) {
	from := x.states[t.Step.From]
	if t.Verdict == outcome.Fail && x.failed == nil {
		x.failed = &t
	}
	if t.Plan == x.File.ControlPlan() {
		x.control.Count(t.Verdict)
		return
	}
	if x.steps++; from == nil { // the file of trials was edited
		return
	}
	shape := scenario.Shape(PlanOf(t).Faults[len(from.Faults):])
	from.tried[shape]++
	if x.frontier.Use(t.Step.From); t.Verdict != outcome.Pass {
		return
	}
	if from.tried[shape]++; t.Step.Checkpoint != "" {
		x.frontier.Add(t.Number, t.Step.From, from.changeTo(t.Step.Signature))
		t.Timeline = nil
		x.states[t.Number] = &explored{Trial: t, tried: map[string]int{}}
	}
}

// draw returns the next plan, and the state from which it goes on.
func (x *exploration) draw() (*explored, scenario.Plan) {
	number := x.File.FirstDrawn() + x.steps
	for random := rand.New(rand.NewPCG(x.File.Seed, uint64(number))); ; {
		from := x.states[x.frontier.Draw(random)]
		plan := x.File.Step(number, x.Results.State.Guests, PlanOf(from.Trial).Faults, from.tried)
		if x.File.Antithesis != nil { // the seed chooses the test commands, so each path has its own
			if plan.Seed = from.Seed; from.Number == 0 {
				plan.Seed = x.File.Plan(number, x.Results.State.Guests).Seed
			}
		}
		if from.tried[scenario.Shape(plan.Faults[len(from.Faults):])] < 2 || !x.frontier.Exhaust(from.Number) {
			return from, plan
		}
	}
}

// step runs one trial.
func (x *exploration) step(ctx context.Context, l *lane) error {
	f := x.File
	from, plan := x.draw()
	canGrow := len(plan.Phases()) < f.Explore.Depth && len(plan.Faults) < scenario.MaxFaults
	if f.Control && x.control.Trials() < results.Wanted(f, outcome.Tally{}) {
		from, canGrow = x.states[0], false
		plan = scenario.Plan{Number: f.ControlPlan(), Name: "control", Seed: plan.Seed, Phased: true}
	}
	isNew := func(s outcome.Signature) bool { return canGrow && x.frontier.IsNew(from.changeTo(s)) }
	t, err := x.try(ctx, l, trial.Onward(from.Trial, isNew), from.Step.Checkpoint, x.order(plan))
	if err != nil {
		return err
	}
	var unused []string
	if t.Verdict != outcome.Pass && t.Step.Checkpoint != "" { // nothing may build on a state of which little is known
		unused, t.Step.Checkpoint = append(unused, t.Step.Checkpoint), ""
	}
	if err := x.store(t); err != nil {
		return err
	}
	x.learn(t)
	x.Observer.Ended(t, x.steps, f.Draw.Plans)
	return x.trim(ctx, unused)
}

// trim deletes unused checkpoints, and those of the states beyond the budget.
func (x *exploration) trim(ctx context.Context, unused []string) (err error) {
	for _, worn := range x.frontier.Trim(x.File.Explore.Checkpoints) {
		unused = append(unused, x.states[worn].Step.Checkpoint)
	}
	for _, id := range unused {
		err = errors.Join(err, deleteCheckpoint(ctx, x.Operator, id))
	}
	return err
}
