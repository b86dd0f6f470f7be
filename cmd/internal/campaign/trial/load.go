package trial

import (
	"context"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

// endless is the end of a load that nobody can see end.
const endless = 1000 * time.Hour

// load runs the steps of the load. In a plan with phases, it leaves out those that are carried.
func (v *visit) load(ctx context.Context, begun time.Time, phased bool) {
	finite := slices.DeleteFunc(slices.Clone(v.File.Load), func(s scenario.Step) bool {
		return s.OnlyForbids() || phased && s.GoesOn()
	})
	together(finite, func(s scenario.Step) {
		if wait.For(ctx, time.Until(begun.Add(s.At))) == nil {
			for _, r := range v.do(ctx, s, v.attempt) {
				v.recordLoad(s, r)
			}
		}
	})
}

// LoadAlone returns the way to run only the load, until it ends or longest is over. Of its trials, only Loads count.
func LoadAlone(longest time.Duration) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		return conduct(ctx, s, o, func(c *course) error {
			_, begun := c.open(ctx, nil)
			working, halt := context.WithCancel(ctx) // at a deadline, steps would be overdue
			defer halt()
			defer time.AfterFunc(longest, halt).Stop()
			background := c.carryLoad(working)
			if c.load(working, begun, o.Plan.Phased); o.Plan.Phased {
				<-working.Done()
			}
			background.end()
			return nil
		})
	}
}

// recordLoad is record for a load. Faults may well make it fail, but it must have been at work.
func (v *visit) recordLoad(s scenario.Step, r result) {
	v.record(outcome.LoadEvent, s, r)
	l := verdict.Load{Name: s.Name, Guest: r.guest, From: v.since(r.begun), Ran: r.ran}
	l.To = l.From + r.took
	// A command may be meant to run until its time is up. A console that has not answered has not.
	if !r.passed() && !r.halted && (!r.late || s.Expect != nil) {
		l.Failure = verdict.WithLastLine(r.reason, r.output)
	}
	if s.Type != "" && s.Expect == nil && r.passed() {
		l.To = endless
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
			all = append(all, outcome.Load{Name: run.Name, Failure: run.Failure})
		} else if all[i].Failure == "" {
			all[i].Failure = run.Failure
		}
	}
	return all
}
