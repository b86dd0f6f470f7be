// Package trial runs one trial of a campaign on a cluster that has just been put back to its starting point: the load,
// the faults, the healing and the checks. It also prepares that starting point. It starts and ends no cluster.
package trial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/wait"
)

// ErrNotCleared is the error of a trial that was interrupted, and could not end its faults.
var ErrNotCleared = errors.New("may keep its faults until their time is up")

// Order describes a trial.
type Order struct {
	Number int
	Plan   scenario.Plan
	Root   string // absolute; the trial's files are in a directory below it
	Keep   bool   // keep evidence unless the trial passes
}

// Run runs a trial. What goes wrong with the cluster makes it inconclusive. After an error, which is the end of ctx
// or concerns the files, there is no verdict. In any case, Run has cleared its faults if it could.
func Run(ctx context.Context, s Stage, o Order) (t outcome.Trial, err error) {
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
	v := newVisit(ctx, s, o.Number, o.Plan.Seed, dir)
	defer v.close()
	var captures []*capture
	if o.Keep {
		captures = v.capture()
	}
	var strikes []*strike
	for _, f := range o.Plan.Faults {
		strikes = append(strikes, newStrike(f))
	}
	v.connect(ctx, strikes)
	begun := v.begin(strikes)
	v.disturb(ctx, begun, strikes)
	cleared := v.clear(ctx, strikes)
	if cleared == nil { // a check could blame the guests for a fault that goes on
		v.heal(ctx)
		v.check(ctx)
	} else {
		v.doubt(oneLine("the faults could not be cleared: " + cleared.Error()))
	}
	if ctx.Err() != nil {
		if cleared != nil {
			return t, fmt.Errorf("cluster %s %w: %w", s.Cluster, ErrNotCleared, cleared)
		}
		return t, ctx.Err()
	}
	t = outcome.Trial{
		Number: o.Number, Plan: o.Plan.Number, Name: o.Plan.Name, Seed: o.Plan.Seed, Cluster: s.Cluster,
		Begun: begun.UTC(), ConnectUS: micros(begun.Sub(arrived)), DurationUS: micros(time.Since(begun)),
	}
	if v.judge(&t, strikes); o.Keep && t.Verdict != outcome.Pass {
		t.Evidence = v.keep(ctx, t, relative, captures)
	}
	return t, nil
}

// connect does beforehand what would delay the load and the faults.
func (v *visit) connect(ctx context.Context, strikes []*strike) {
	var all sync.WaitGroup
	all.Go(func() { together(strikes, func(s *strike) { v.arm(ctx, s) }) })
	together(v.firstSteps(strikes), func(s scenario.Step) {
		ctx, cancel := context.WithTimeout(ctx, min(s.Timeout, callTime))
		defer cancel()
		guests, err := s.In.Resolve(v.Guests, v.seed, func(string) ([]string, error) { return nil, errors.ErrUnsupported })
		if err != nil {
			guests = v.Guests
		}
		together(guests, func(guest string) { // the step will try again, and report
			switch {
			case s.Run != "":
				_, _, _ = v.logIn(ctx, account{guest, s.User})
			case s.Type != "":
				_ = v.attach(ctx, guest, "")
			}
		})
	})
	all.Wait()
}

// firstSteps returns the load, and the probes that it or the faults use.
func (v *visit) firstSteps(strikes []*strike) []scenario.Step {
	steps := slices.Clone(v.File.Load)
	var targets []*scenario.Target
	for _, s := range steps {
		targets = append(targets, &s.In)
	}
	for _, s := range strikes {
		targets = append(targets, s.Guests, s.To)
	}
	for name, probe := range v.File.Probes {
		if slices.ContainsFunc(targets, func(t *scenario.Target) bool { return t != nil && slices.Contains(t.Names, name) }) {
			steps = append(steps, probe)
		}
	}
	return steps
}

// begin starts the trial's clock, and the watches.
func (v *visit) begin(strikes []*strike) time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.begun, v.timeline = time.Now(), nil
	for _, s := range strikes {
		if s.watch != nil {
			v.watches = append(v.watches, s.watch)
		}
	}
	return v.begun
}

// disturb runs the load and injects the faults. It returns when it is time to heal.
func (v *visit) disturb(ctx context.Context, begun time.Time, strikes []*strike) {
	striking, stop := context.WithCancel(ctx)
	defer stop()
	window, shut := context.WithCancel(ctx) // for patterns
	defer shut()
	var faults sync.WaitGroup
	var timed []*strike
	for _, s := range strikes {
		if s.watch != nil {
			faults.Go(func() {
				v.await(striking, window, s)
				v.follow(striking, s)
			})
		} else if s.timed() {
			timed = append(timed, s)
		}
	}
	slices.SortStableFunc(timed, func(a, b *strike) int { return cmp.Compare(a.At, b.At) })
	inject := func(s *strike) {
		v.inject(striking, s, begun, "")
		faults.Go(func() { v.follow(striking, s) })
	}
	for ; len(timed) > 0 && timed[0].At == 0; timed = timed[1:] {
		inject(timed[0])
	}
	faults.Go(func() {
		for _, s := range timed {
			inject(s)
		}
	})
	together(v.File.Load, func(s scenario.Step) { v.load(ctx, begun, s) })
	_ = wait.For(ctx, time.Until(begun.Add(v.File.Duration))) // the caller looks at ctx
	if shut(); v.File.EndsWithLoad {
		stop()
	}
	faults.Wait()
}

// load runs one step of the load. Faults may well make it fail, but it must have run.
func (v *visit) load(ctx context.Context, begun time.Time, s scenario.Step) {
	if wait.For(ctx, time.Until(begun.Add(s.At))) != nil {
		return
	}
	for _, r := range v.do(ctx, s, v.attempt) {
		if v.record(outcome.LoadEvent, s, r); !r.ran && !s.Check {
			v.doubt(describe("load", s.Name, r.guest, r.reason))
		}
	}
}

func (v *visit) heal(ctx context.Context) {
	for i := 0; i < len(v.File.Heal) && ctx.Err() == nil; i++ {
		s := v.File.Heal[i]
		results := v.do(ctx, s, v.insist)
		for _, r := range results {
			v.record(outcome.HealEvent, s, r)
		}
		if r, found := firstProblem(results); found {
			v.doubt(describe("healing step", s.Name, r.guest, r.reason))
			return
		}
	}
}

func (v *visit) check(ctx context.Context) {
	for i := 0; i < len(v.File.Checks) && ctx.Err() == nil; i++ {
		for _, r := range v.do(ctx, v.File.Checks[i], v.attempt) {
			v.record(outcome.CheckEvent, v.File.Checks[i], r)
		}
	}
}

// judge gives t what the visit has noted, and its verdict.
func (v *visit) judge(t *outcome.Trial, strikes []*strike) {
	v.mu.Lock()
	defer v.mu.Unlock()
	t.Faults, t.Checks = []outcome.Fault{}, append([]outcome.Check{}, v.checks...)
	t.Timeline = append([]outcome.Event{}, v.timeline...)
	slices.SortStableFunc(t.Timeline, func(a, b outcome.Event) int { return cmp.Compare(a.AtUS, b.AtUS) })
	var doubts []string
	for _, s := range strikes {
		if t.Faults = append(t.Faults, s.report); s.report.Problem != "" {
			doubts = append(doubts, describe("fault", s.report.Text, "", s.report.Problem))
		}
	}
	doubts = append(doubts, v.doubts...)
	for _, c := range t.Checks {
		switch reason := describe("check", c.Name, c.Guest, withLastLine(c.Reason, c.Output)); c.Verdict {
		case outcome.Fail:
			if t.Verdict, t.Reason = outcome.Fail, reason; len(v.doubts) > 0 {
				t.Reason = fmt.Sprintf("%s (after %s)", reason, v.doubts[0])
			}
			return
		case outcome.Inconclusive:
			doubts = append(doubts, reason)
		}
	}
	if t.Verdict = outcome.Pass; len(doubts) > 0 {
		t.Verdict, t.Reason = outcome.Inconclusive, doubts[0]
	}
}
