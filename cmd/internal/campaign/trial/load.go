package trial

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

// load runs the steps of the load. In a plan with phases, it leaves out those that are carried.
func (v *visit) load(ctx context.Context, begun time.Time, phased bool) {
	together(v.File.Load, func(s scenario.Step) {
		if !phased || !s.GoesOn() {
			v.loadStep(ctx, begun, s)
		}
	})
}

func (v *visit) loadStep(ctx context.Context, begun time.Time, s scenario.Step) {
	if s.OnlyForbids() || wait.For(ctx, time.Until(begun.Add(s.At))) != nil {
		return
	}
	if s.Tests {
		v.loadWithTests(ctx, begun, s)
		return
	}
	for _, r := range v.do(ctx, s, v.attempt) {
		endless := s.Type != "" && s.Expect == nil && r.passed()
		v.recordLoad(s, r, verdict.Load{Pending: r.halted || r.booted, Endless: endless})
	}
}

// LoadAlone returns the way to run only the load. Unless longest is 0, it is halted that long after its last step has
// begun, once all answers have come. The trial has no Loads if Fermata has had a mishap.
func LoadAlone(longest time.Duration) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		var facts *verdict.Facts
		t, err := conduct(ctx, s, o, func(c *course) error {
			_, begun := c.open(ctx, nil)
			working, halt := context.WithCancel(ctx) // at a deadline, steps would be overdue
			var awaited, others sync.WaitGroup
			var last time.Duration
			for _, s := range c.File.Load {
				group := &others
				if last = max(last, s.At); s.Expect != nil || longest == 0 {
					group = &awaited
				}
				group.Go(func() { c.loadStep(working, begun, s) })
			}
			awaited.Wait()
			timer := time.AfterFunc(time.Until(begun.Add(last+longest)), halt)
			others.Wait()
			timer.Stop()
			halt()
			c.forbidInLoad(ctx)
			facts = &c.facts
			return nil
		})
		if err != nil || len(facts.Lost) > 0 {
			t.Loads = nil
		}
		return t, err
	}
}

// recordLoad is record for a load, and completes l. Faults may well make it fail, but it must have been at work.
func (v *visit) recordLoad(s scenario.Step, r result, l verdict.Load) {
	v.record(outcome.LoadEvent, s, r)
	l.Name, l.Guest, l.From, l.Ran = s.Name, r.guest, v.since(r.begun), r.ran
	l.To, l.Judged = l.From+r.took, s.Check && r.verdict == outcome.Fail
	// A command may be meant to run until its time is up. A console that has not answered has not.
	if !r.passed() && !r.halted && (!r.late || s.Expect != nil) {
		l.Failure = verdict.WithLastLine(r.reason, r.output)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.facts.Loads = append(v.facts.Loads, l)
}

// forbidInLoad does the steps of the load that only forbid a line. They look at all that was shown while it ran.
func (v *visit) forbidInLoad(ctx context.Context) {
	for _, s := range v.File.Load {
		if !s.OnlyForbids() {
			continue
		}
		for _, r := range v.do(ctx, s, v.attempt) {
			if v.record(outcome.LoadEvent, s, r); !r.passed() && !s.Check {
				v.doubt(verdict.Describe("load", s.Name, r.guest, r.reason))
			}
		}
	}
}

// loadsOf returns one entry for each step.
func loadsOf(runs []verdict.Load) (all []outcome.Load) {
	for _, run := range runs {
		i := slices.IndexFunc(all, func(l outcome.Load) bool { return l.Name == run.Name })
		if i < 0 {
			all = append(all, outcome.Load{Name: run.Name, Failure: run.Failure, Pending: run.Pending})
		} else {
			all[i].Failure, all[i].Pending = cmp.Or(all[i].Failure, run.Failure), all[i].Pending || run.Pending
		}
	}
	return all
}
