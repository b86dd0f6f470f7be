package trial

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

// connect does beforehand what would delay the load and the faults.
func (v *visit) connect(ctx context.Context, strikes []*strike) {
	var all sync.WaitGroup
	all.Go(func() { together(strikes, func(s *strike) { v.arm(ctx, s) }) })
	all.Go(func() { v.watchDisks(ctx, strikes) })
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
	together(strikes, func(s *strike) { // last, so that little is printed between this and begin
		if s.watch != nil {
			v.markLogs(ctx, s.watch)
		}
	})
}

// firstSteps returns the load, and the probes that it or the faults use.
func (v *visit) firstSteps(strikes []*strike) []scenario.Step {
	steps := slices.Clone(v.File.Load)
	var targets []*scenario.Target
	for _, s := range steps {
		targets = append(targets, &s.In)
	}
	for _, s := range strikes {
		if targets = append(targets, s.Guests, s.To); s.isCommand() && s.Guests != nil {
			step := s.Command.Begin()
			step.In = *s.Guests
			steps = append(steps, step)
		}
	}
	for name, probe := range v.File.Probes {
		if slices.ContainsFunc(targets, func(t *scenario.Target) bool { return t != nil && slices.Contains(t.Names, name) }) {
			steps = append(steps, probe)
		}
	}
	return steps
}

// begin begins a phase, and its watches. The first one starts the trial's clock.
func (v *visit) begin(strikes []*strike, first bool) time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if first {
		v.begun, v.timeline = now, nil
	}
	for _, s := range strikes {
		if s.watch != nil {
			v.watches = append(v.watches, s.watch)
		}
	}
	return now
}

// disturb injects the faults, and calls load when those that precede it have begun. It returns when it is time to heal.
// ended is when both the load and "duration" were over.
func (v *visit) disturb(ctx context.Context, begun time.Time, strikes []*strike, load func()) (ended time.Time) {
	striking, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	window, shut := context.WithCancel(ctx) // for patterns
	defer shut()
	var faults sync.WaitGroup
	var timed []*strike
	for _, s := range strikes {
		if s.watch != nil {
			faults.Go(func() {
				switch seen, found := v.await(ctx, window, s); {
				case !found:
				case s.At == 0 && s.facts.Lingers && !v.isSlow(s): // it has its effect even if its line has ended the load
					v.inject(ctx, s, seen.at, seen.guest)
				default:
					v.inject(striking, s, seen.at, seen.guest)
				}
				v.follow(striking, s)
			})
		} else if s.timed() {
			timed = append(timed, s)
		}
	}
	slices.SortStableFunc(timed, func(a, b *strike) int { return cmp.Compare(a.At, b.At) })
	v.striking.Add(int64(len(timed)))
	inject := func(s *strike, from time.Time) {
		v.inject(striking, s, from, "")
		faults.Go(func() {
			v.follow(striking, s)
			v.striking.Add(-1)
		})
	}
	for ; len(timed) > 0 && timed[0].At == 0; timed = timed[1:] {
		inject(timed[0], begun)
	}
	for _, queue := range v.queues(timed) {
		faults.Go(func() {
			from := v.awaitTests(window, begun, 0)
			for _, s := range queue {
				from = v.awaitTests(window, from, s.At)
				inject(s, from)
			}
		})
	}
	load()
	_ = wait.For(ctx, time.Until(begun.Add(v.File.Duration))) // the caller looks at ctx
	ended = time.Now()
	if v.File.EndsWithLoad {
		stop(errLoadEnded)
	}
	shut()
	faults.Wait()
	return ended
}

// queues divides sorted faults among goroutines. They keep their order, but a probe or command, which may take long,
// holds up only the faults with the same time.
func (v *visit) queues(timed []*strike) [][]*strike {
	slow := map[time.Duration]bool{}
	for _, s := range timed {
		slow[s.At] = slow[s.At] || v.isSlow(s)
	}
	byTime := map[time.Duration][]*strike{} // 0: all quick ones
	for _, s := range timed {
		var key time.Duration
		if slow[s.At] {
			key = s.At
		}
		byTime[key] = append(byTime[key], s)
	}
	return slices.Collect(maps.Values(byTime))
}

// isSlow reports whether a fault runs a command or a probe before it strikes.
func (v *visit) isSlow(s *strike) bool {
	return s.isCommand() || v.File.IsProbed(s.Guests) || v.File.IsProbed(s.To)
}

// heal reports whether all healing steps have passed.
func (v *visit) heal(ctx context.Context) bool {
	for i := 0; i < len(v.File.Heal) && ctx.Err() == nil; i++ {
		s := v.File.Heal[i]
		results := v.do(ctx, s, v.insist)
		for _, r := range results {
			v.record(outcome.HealEvent, s, r)
		}
		r, found := firstProblem(results)
		if found && (!s.OverdueFails || r.verdict != outcome.Fail) {
			v.doubt(verdict.Describe("healing step", s.Name, r.guest, verdict.WithLastLine(r.reason, r.output)))
			for _, r := range results {
				if !r.passed() && (s.Forbid == nil || r.verdict != outcome.Fail) {
					v.unready = append(v.unready, r.guest)
				}
			}
		}
		if found {
			return false
		}
	}
	return true
}

func (v *visit) check(ctx context.Context, checks []scenario.Step) {
	for i := 0; i < len(checks) && ctx.Err() == nil; i++ {
		if checks[i].Tests {
			v.checkWithTests(ctx, checks[i])
			continue
		}
		for _, r := range v.do(ctx, checks[i], v.attempt) {
			v.recordCheck(checks[i], r)
		}
	}
}

func (v *visit) recordCheck(s scenario.Step, r result) {
	if len(v.unready) > 0 && r.verdict == outcome.Fail && (s.Forbid == nil || r.late) { // it may just be too early
		r.verdict, r.reason = outcome.Inconclusive, r.reason+`, but the healing was overdue; see "overdue: fail"`
	}
	v.record(outcome.CheckEvent, s, r)
}
