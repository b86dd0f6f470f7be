// Package trial runs one trial of a campaign on a cluster that has just been put back to its starting point: the load,
// the faults, the healing and the checks. It also prepares that starting point. It starts and ends no cluster.
package trial

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/harness"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
)

// ErrNotCleared is the error of a trial that was interrupted, and could not end its faults.
var ErrNotCleared = errors.New("may keep its faults until their time is up")

// Order describes a trial.
type Order struct {
	Number int
	Plan   scenario.Plan
	Root   string // absolute; the trial's files are in a directory below it
	Keep   bool   // keep evidence unless the trial passes

	Faultless map[string]outcome.Load // see verdict.Facts
	OfState   bool                    // likewise
}

// Way is a way to run a trial, such as Run.
type Way func(context.Context, Stage, Order) (outcome.Trial, error)

// Run runs a trial. What goes wrong with the cluster makes it inconclusive. After an error, which is the end of ctx
// or concerns the files, there is no verdict. In any case, Run has cleared its faults if it could.
func Run(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
	return conduct(ctx, s, o, func(c *course) error {
		c.beginHarness(ctx, nil)
		phases := o.Plan.Phases()
		for i, faults := range phases {
			load, ended := c.phase(ctx, faults)
			if ended == uncleared { // a check could blame the guests for a fault that goes on
				return nil
			}
			if last := i == len(phases)-1 || ended == unhealed || c.hasFailed() || ctx.Err() != nil; last {
				c.finish(ctx, load)
				return nil
			}
			load.end()
		}
		return nil
	})
}

// course is a trial while it runs. One goroutine uses it.
type course struct {
	*visit
	order   Order
	arrived time.Time
	before  guestStates
	past    []outcome.Fault // that have preceded the trial's checkpoint
	down    string          // a guest that boots from that checkpoint
	strikes []*strike       // of all phases so far
	phases  int
	stuck   error // why the faults could not be cleared

	harness *harness.Session // nil: the trial runs none
}

// conduct calls body for what is special about a way to run a trial, and judges the trial.
func conduct(ctx context.Context, s Stage, o Order, body func(*course) error) (t outcome.Trial, err error) {
	arrived, relative := time.Now(), filepath.Join("trials", decimal(o.Number))
	dir := filepath.Join(o.Root, relative)
	// A process that has died may have left it. The captures hold what guests have sent, so they are private.
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return t, err
	}
	defer func() {
		if t.Evidence == nil {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}()
	c := &course{visit: newVisit(ctx, s, o.Number, o.Plan.Seed, dir), order: o, arrived: arrived}
	defer c.close()
	if err := c.openHost(ctx); err != nil {
		return t, err
	}
	var captures []*capture
	if o.Keep {
		captures = c.capture()
	}
	c.before = c.guestsAtFirst(ctx)
	if err := body(c); err != nil {
		return t, err
	}
	if ctx.Err() == nil {
		t = c.judge(ctx)
	}
	if ctx.Err() != nil {
		if c.stuck != nil {
			return outcome.Trial{}, fmt.Errorf("cluster %s %w: %w", s.Cluster, ErrNotCleared, c.stuck)
		}
		return outcome.Trial{}, ctx.Err()
	}
	if o.Keep && t.Verdict != outcome.Pass {
		c.writeTimeline()
		t.Evidence = c.keep(ctx, t, relative, captures)
	}
	return t, nil
}

// ending says how far a phase has come.
type ending int

const (
	uncleared ending = iota
	unhealed
	healed
)

// phase runs the load, injects faults, clears them and heals. Unless they stay, the caller must end the load.
func (c *course) phase(ctx context.Context, faults []scenario.Fault) (*carried, ending) {
	strikes, begun := c.open(ctx, faults)
	load := c.carryLoad(ctx)
	if c.order.Plan.Phased {
		begun = time.Now() // the times of a phase count from when its load is at work
	}
	stopHarness := func() {}
	ended := c.disturb(ctx, begun, strikes, func() {
		stopHarness = c.driveHarness(ctx)
		c.load(ctx, begun, c.order.Plan.Phased)
		load.launches.Wait()
	})
	stopHarness()
	if c.File.EndsWithLoad {
		for _, s := range strikes {
			s.cutAt(ended)
		}
	}
	if c.stuck = c.clear(ctx, strikes); c.stuck != nil {
		c.doubt(oneLine("the faults could not be cleared: " + c.stuck.Error()))
		load.end()
		return nil, uncleared
	}
	c.writeTimeline()
	well := c.heal(ctx)
	if load.quiet(); !well {
		return load, unhealed
	}
	return load, healed
}

// open begins a phase.
func (c *course) open(ctx context.Context, faults []scenario.Fault) (strikes []*strike, begun time.Time) {
	for _, f := range faults {
		strikes = append(strikes, newStrike(f))
	}
	if c.phases > 0 {
		c.hideSoFar(ctx)
	}
	c.connect(ctx, strikes)
	c.strikes, c.phases = append(c.strikes, strikes...), c.phases+1
	return strikes, c.begin(strikes, c.phases == 1)
}

// finish ends the load and checks the guests.
func (c *course) finish(ctx context.Context, load *carried) {
	load.settle()
	if c.harness != nil && len(c.unready) == 0 { // or its last command could fail for being too early
		c.harness.Finish(ctx)
	}
	c.showAll()
	c.forbidInLoad(ctx)
	c.writeTimeline()
	c.check(ctx, c.File.Checks)
}

func (v *visit) hasFailed() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.ContainsFunc(v.facts.Checks, func(c outcome.Check) bool { return c.Verdict == outcome.Fail })
}

// judge returns the trial with its verdict. No step may be running.
func (c *course) judge(ctx context.Context) outcome.Trial {
	goals := c.hearHarness(ctx)
	c.accountForGuests(ctx)
	c.lookForTypos(ctx)
	shown := c.sometimes(ctx)
	begun, timeline := c.events()
	c.mu.Lock() // a capture may still report a loss
	o, facts := c.order, c.facts
	c.mu.Unlock()
	t := outcome.Trial{
		Number: o.Number, Plan: o.Plan.Number, Name: o.Plan.Name, Seed: o.Plan.Seed, Cluster: c.Cluster,
		Begun: begun.UTC(), ConnectUS: micros(begun.Sub(c.arrived)), DurationUS: micros(time.Since(begun)),
		Faults: append([]outcome.Fault{}, c.past...), Checks: append([]outcome.Check{}, facts.Checks...),
		Timeline: timeline, Loads: loadsOf(facts.Loads), Shown: shown, Goals: goals,
	}
	strikes := slices.Clone(c.strikes)
	if rest := o.Plan.Phases(); len(c.past) == 0 && c.phases < len(rest) { // a repetition needs the whole plan
		for _, f := range slices.Concat(rest[c.phases:]...) {
			strikes = append(strikes, newStrike(f))
			strikes[len(strikes)-1].fail(errors.New("the trial has ended before its phase"))
		}
	}
	for i, s := range strikes {
		if s.report.Problem = s.facts.Flaw(); i < len(c.strikes) {
			facts.Faults = append(facts.Faults, s.facts)
		}
		t.Faults = append(t.Faults, s.report)
	}
	works := func(s scenario.Step) bool { return !s.OnlyForbids() }
	facts.Disturbed, facts.HasLoad = len(c.past) > 0, slices.ContainsFunc(c.File.Load, works) || c.harness != nil
	facts.OfState = o.OfState
	t.Rejudge = func(t *outcome.Trial, faultless map[string]outcome.Load) {
		facts.Faultless = faultless
		t.Verdict, t.Reason = verdict.Of(facts)
		t.Unproven = verdict.Unproven(facts)
	}
	t.Rejudge(&t, o.Faultless)
	return t
}
