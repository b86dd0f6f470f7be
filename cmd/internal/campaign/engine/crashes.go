package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/search"
	"fermata/cmd/internal/campaign/trial"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

// stateLabel begins what the label of a crash state's checkpoint says.
const stateLabel = "crash state "

// clearTime limits the end of an instant's faults after an interrupt.
const clearTime = 30 * time.Second

// cutTries limits the runs of a plan whose cut falls short. A guest that flushes all the time may need several.
const cutTries = 5

// CrashLimits say when the checking of crash states ends.
type CrashLimits struct {
	States   int // in all, apart from those that narrow a failure down
	FailFast bool
}

// expected estimates the number of all states, if the instants so far have so many, and further ones are like them.
func (l CrashLimits) expected(states, instants, further int) int {
	return min(states+states*further/instants, l.States)
}

// Crashes runs each plan that has one power cut until the power fails, and stops the cluster there. It then gives the
// guest's disks one crash state after the other, takes a checkpoint, and checks that on a branch. An instant that was
// interrupted cannot be had again, so its plan is run anew.
func (e *Engine) Crashes(ctx context.Context, limits CrashLimits) error {
	state := &e.Results.State
	c := &crashes{Engine: e, limits: limits}
	done, kept, err := c.recall()
	if err != nil {
		return err
	}
	if c.over() || state.Finished && len(c.plans(done)) == 0 {
		return errors.Join(c.tidy(ctx, kept), c.conclude())
	}
	if err := e.Prepare(ctx); err != nil {
		return err
	}
	if len(c.plans(nil)) == 0 {
		return fault.New(fault.Invalid, "no plan of %s has exactly one power-cut", e.File.Path)
	}
	state.Finished = false
	if err := errors.Join(e.Results.Save(), c.tidy(ctx, kept)); err != nil {
		return err
	}
	if control := e.File.ControlPlan(); control > 0 && c.controls < e.File.Repeat {
		if err := e.Repeat(ctx, e.File.Plan(control, state.Guests), e.File.Repeat-c.controls); err != nil {
			return resumable(err)
		}
	}
	l, plans := e.lane(), c.plans(done)
	for i := 0; i < len(plans) && !c.over(); i++ {
		c.further = len(plans) - i - 1
		if err := c.instant(ctx, l, plans[i]); err != nil {
			return resumable(err)
		}
	}
	return c.conclude()
}

// conclude notes whether the limits have left a state or a plan unchecked.
func (c *crashes) conclude() error {
	done, _, err := (&crashes{Engine: c.Engine}).recall()
	if err != nil {
		return err
	}
	c.Results.State.Finished = len(c.plans(done)) == 0
	return c.Results.Save()
}

// crashes is a call of Crashes.
type crashes struct {
	*Engine
	limits   CrashLimits
	checked  int // states
	controls int // trials
	further  int // plans after the present one
	failed   bool
}

func (c *crashes) over() bool { return c.checked >= c.limits.States || c.failed && c.limits.FailFast }

// plans returns those that have one power cut and are not done. It needs the guests, which Prepare finds.
func (c *crashes) plans(done map[int]bool) (plans []scenario.Plan) {
	isOther := func(f scenario.Fault) bool { return f.Get("kind") != injection.PowerCut }
	for number := 1; number <= c.File.Plans() && len(plans) <= c.limits.States; number++ {
		p := c.File.Plan(number, c.Results.State.Guests)
		if len(slices.DeleteFunc(slices.Clone(p.Faults), isOther)) == 1 && !done[number] {
			plans = append(plans, p)
		}
	}
	return plans
}

// recall returns the plans that need not run again, and the checkpoints of the states that have not passed.
func (c *crashes) recall() (done map[int]bool, kept map[string]bool, _ error) {
	done, kept = map[int]bool{}, map[string]bool{}
	for _, in := range c.Results.State.Instants {
		done[in.Plan] = done[in.Plan] || in.Whole || in.Smallest != nil
		c.failed = c.failed || in.Smallest != nil
	}
	for t, err := range c.Results.Trials() {
		if err != nil {
			return nil, nil, err
		}
		switch done[t.Plan] = true; {
		case t.Crash != nil:
			c.checked, kept[t.Crash.Checkpoint] = c.checked+1, true
		case t.Plan == c.File.ControlPlan():
			c.controls++
		default: // the plan has not reached its instant
			c.failed = c.failed || t.Verdict == outcome.Fail
		}
	}
	return done, kept, nil
}

// tidy deletes the checkpoint that an interrupted trial has left.
func (c *crashes) tidy(ctx context.Context, kept map[string]bool) error {
	all, err := c.ownCheckpoints(ctx, stateLabel)
	for id := range all {
		if !kept[id] {
			err = errors.Join(err, deleteCheckpoint(ctx, c.Operator, id))
		}
	}
	return err
}

// instant checks the crash states of one plan.
func (c *crashes) instant(ctx context.Context, l *lane, p scenario.Plan) (err error) {
	state := &c.Results.State
	in := &instant{crashes: c, still: l, branch: c.lane(), number: len(state.Instants) + 1}
	in.seen, in.branch.rewinds = map[string]outcome.Trial{}, false
	c.Observer.Doing(fmt.Sprintf("running plan %d until its power cut", p.Number))
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), clearTime)
		defer cancel()
		if l.spent = true; l.Cluster != "" {
			_, stuck := c.Operator.ClearInjections(ctx, &api.ClearInjectionsRequest{Cluster: l.Cluster})
			err = errors.Join(err, attempt("clear the faults of "+l.Cluster, stuck))
		}
	}()
	if err := in.reach(ctx, p); err != nil {
		return err
	}
	if in.cut.Verdict != outcome.Pass {
		c.failed = c.failed || in.cut.Verdict == outcome.Fail
		c.Observer.Ended(in.cut, c.checked, 0)
		return c.store(in.cut)
	}
	state.Instants = append(state.Instants,
		outcome.Instant{Number: in.number, Plan: p.Number, Guest: in.at.Guest, Unflushed: len(in.at.Writes)})
	if err := c.Results.Save(); err != nil {
		return err
	}
	if err := in.checkAll(ctx, &state.Instants[in.number-1]); err != nil {
		return err
	}
	return errors.Join(c.Results.Save(), c.leave(ctx, in.branch))
}

// instant is a cluster that stands still after a power cut.
type instant struct {
	*crashes
	still, branch *lane
	number        int
	cut           outcome.Trial // that has led there
	at            trial.Instant
	seen          map[string]outcome.Trial // by the lost writes
	expected      int                      // states of the whole call; 0: unknown
}

// reach runs a plan until its power cut. That trial is stored only if it has not passed, and so takes no number if it
// passes at once.
func (in *instant) reach(ctx context.Context, p scenario.Plan) (err error) {
	for again, try := true, 1; again && err == nil; try++ {
		in.at = trial.Instant{}
		last, _ := in.Results.Last()
		o := trial.Order{Number: last + 1, Plan: p, Root: in.Results.Path, Keep: true, Faultless: in.faultless.known()}
		in.cut, err = in.still.runAs(ctx, trial.UntilCut(in.number, &in.at), in.Results.State.Checkpoint, o)
		if err != nil || in.cut.Verdict == outcome.Pass {
			return err
		}
		if in.cut.Verdict == outcome.Inconclusive && in.at.Short && try < cutTries {
			continue
		}
		in.Results.Reserve()
		again, err = in.prove(ctx, in.still, &in.cut) // which may have ended the instant
		again = again && in.cut.Verdict == outcome.Pass
	}
	return err
}

// checkAll checks the chosen states as far as the limits allow, and narrows the smallest failure down.
func (in *instant) checkAll(ctx context.Context, result *outcome.Instant) error {
	var disks []int
	for _, writes := range byDisk(in.at.Writes) {
		disks = append(disks, len(writes))
	}
	states, whole := search.CrashStates(disks, in.Results.State.Inputs.Subsets, in.cut.Seed)
	in.expected = in.limits.expected(in.checked+len(states), in.number, in.further)
	states = search.Spread(states, len(in.at.Writes), in.limits.States-in.checked)
	in.Observer.Doing(fmt.Sprintf("checking %d crash states of %d unflushed writes",
		min(len(states), in.limits.States-in.checked), len(in.at.Writes)))
	var smallest []int
	var check string
	for ; len(states) > 0 && !in.over(); states = states[1:] {
		t, err := in.check(ctx, states[0])
		if err != nil {
			return err
		}
		if name := failedCheck(t); name != "" && (check == "" || len(states[0]) < len(smallest)) {
			smallest, check, in.failed = states[0], name, true
		}
	}
	if check == "" {
		result.Whole = whole && len(states) == 0
		return nil
	}
	in.expected = 0
	in.Observer.Doing("looking for the smallest set of lost writes")
	smallest, err := search.Shrink(smallest, func(int) []int { return nil }, func(lost []int) (bool, error) {
		t, err := in.check(ctx, lost)
		return fails(t, check), err
	})
	if err != nil {
		return err
	}
	lost := injection.FormatWrites(smallest)
	breach := &outcome.Breach{Trial: in.seen[lost].Number, Check: check, Lost: lost, Writes: []outcome.Write{}}
	for _, write := range smallest {
		breach.Writes = append(breach.Writes, in.at.Writes[write-1])
	}
	breach.Checkpoint = in.seen[lost].Crash.Checkpoint
	in.nameFiles(ctx, breach, in.at.Guest)
	result.Whole, result.Smallest = whole && len(states) == 0, breach
	return nil
}

// check returns the trial of the state in which these writes are lost. It runs it only once.
func (in *instant) check(ctx context.Context, writes []int) (outcome.Trial, error) {
	lost := injection.FormatWrites(writes)
	if t, known := in.seen[lost]; known {
		return t, nil
	}
	f := &api.Fault{Kind: injection.LoseWrites, Guests: []string{in.at.Guest}, Writes: lost}
	made := &api.Injection{Hits: 1}
	var err error
	if len(in.at.Writes) > 0 { // or the guest may have no disk
		made, err = in.Operator.Inject(ctx, &api.InjectRequest{Cluster: in.still.Cluster, Fault: f})
	}
	if err != nil {
		return outcome.Trial{}, attempt("lose writes "+lost, err)
	}
	state := outcome.CrashState{Instant: in.number, Lost: lost, Typed: in.at.Typed}
	if state.Checkpoint, err = in.still.Checkpoint(ctx, stateLabel+"of instant "+fmt.Sprint(in.number)); err != nil {
		return outcome.Trial{}, attempt("checkpoint "+in.still.Cluster, err)
	}
	settings := scenario.Fault{
		{Key: "kind", Value: f.Kind}, {Key: "guests", Value: in.at.Guest}, {Key: "writes", Value: lost},
	}
	faults := append(slices.Clone(in.cut.Faults), outcome.Fault{
		Kind: f.Kind, Text: settings.String(), Settings: settings, Guests: f.Guests, Injected: true,
		Hits: made.GetHits(), Details: made.GetDetails(), LostWrites: made.GetLostWrites(),
	})
	_, lastPlan := in.Results.Last()
	p := scenario.Plan{
		Number: max(lastPlan, in.File.Plans()) + 1, Name: fmt.Sprint("instant ", in.number), Seed: in.cut.Seed,
	}
	t, err := in.branch.runAs(ctx, trial.InState(state, faults), state.Checkpoint, in.order(p))
	if err != nil {
		return t, err
	}
	t.Shown = slices.Compact(slices.Sorted(slices.Values(append(t.Shown, in.cut.Shown...))))
	if t.Verdict == outcome.Pass {
		t.Crash.Checkpoint = ""
	}
	if err := in.store(t); err != nil {
		return t, err
	}
	in.seen[lost], in.checked = t, in.checked+1
	if in.Observer.Ended(t, in.checked, in.expected); t.Verdict == outcome.Pass {
		err = deleteCheckpoint(ctx, in.Operator, state.Checkpoint)
	}
	return t, err
}

// repeatState checks the crash state of an earlier trial so many times.
func (e *Engine) repeatState(ctx context.Context, earlier outcome.Trial, times int) error {
	if earlier.Crash.Checkpoint == "" {
		return fault.New(fault.NotFound, "trial %d has passed, so its crash state was deleted", earlier.Number)
	}
	l, way := e.lane(), trial.InState(*earlier.Crash, earlier.Faults)
	l.rewinds = false
	for i := range times {
		p := scenario.Plan{Number: earlier.Plan, Name: earlier.Name, Seed: earlier.Seed}
		t, err := l.runAs(ctx, way, earlier.Crash.Checkpoint, e.order(p))
		if err == nil {
			err = e.store(t)
		}
		if err != nil {
			return err
		}
		e.Observer.Ended(t, i+1, times)
	}
	return nil
}
