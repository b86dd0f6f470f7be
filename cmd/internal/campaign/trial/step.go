package trial

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// retypeAfter is when a step that is tried until it passes types its line again. A guest that boots loses its input.
const retypeAfter = 5 * time.Second

// result is what has become of a step in one guest, or on the host.
type result struct {
	guest          string
	verdict        outcome.Verdict
	ran            bool // at least in part
	late           bool // its time was up
	halted         bool // the trial has ended it
	booted         bool // a fault has taken the memory of its guest
	unreached      bool // no login has succeeded
	status         int  // of a command that has exited
	reason, output string
	begun          time.Time
	took           time.Duration
}

func (r result) passed() bool { return r.verdict == outcome.Pass }

func unknown(format string, args ...any) result {
	return result{verdict: outcome.Inconclusive, reason: oneLine(fmt.Sprintf(format, args...))}
}

func overdue(s scenario.Step, what, output string) result {
	r := unknown("%s within %s", what, s.Timeout)
	if r.ran, r.late, r.output = true, true, output; s.OverdueFails {
		r.verdict = outcome.Fail
	}
	return r
}

func cutShort(output string) result {
	return result{verdict: outcome.Inconclusive, ran: true, halted: true, reason: "it was cut short", output: output}
}

func oneLine(s string) string {
	return text.Clip(strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\n", "; "), 500)
}

// attempt does a step once, in one guest or on the host.
func (v *visit) attempt(ctx context.Context, s scenario.Step, guest string) result {
	switch {
	case s.Host != "":
		return v.runOnHost(ctx, s, nil)
	case s.Run != "":
		return v.runInGuest(ctx, s, guest)
	}
	return v.useConsole(ctx, s, guest)
}

// insist does a step until it passes.
func (v *visit) insist(ctx context.Context, s scenario.Step, guest string) result {
	return insistOn(ctx, s, guest, v.attempt)
}

// insistOn repeats attempt. Of the failures, it prefers one that says more than that the time was up.
func insistOn(ctx context.Context, s scenario.Step, guest string, attempt way) (r result) {
	_ = wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) { // r says how it has ended
		limit := s.Timeout
		if s.Type != "" {
			limit = retypeAfter
		}
		once, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if next := attempt(once, s, guest); next.passed() || r.verdict == "" || ctx.Err() == nil && !expired(ctx) {
			r = next
		}
		if s.Hopeless != 0 && r.status == s.Hopeless {
			return true, nil
		}
		return r.passed() || r.verdict == outcome.Fail && s.Forbid != nil && s.Type == "", nil // that line will stay
	})
	return r
}

// way is attempt or insist.
type way func(ctx context.Context, s scenario.Step, guest string) result

// do does a step in all its guests at once.
func (v *visit) do(ctx context.Context, s scenario.Step, how way) []result {
	begun, guests := time.Now(), []string{""}
	if s.Wait > 0 {
		_ = wait.For(ctx, s.Wait) // callers look at ctx
		return []result{{verdict: outcome.Pass, ran: true, begun: begun, took: time.Since(begun)}}
	}
	if s.InGuests() {
		var err error
		if guests, err = s.In.Resolve(v.Guests, v.seed, v.lookup(ctx, "")); err != nil {
			r := unknown("%v", err)
			r.begun, r.took = begun, time.Since(begun)
			return []result{r}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	begun = time.Now()
	return each(guests, func(guest string) result {
		r := how(ctx, s, guest)
		r.guest, r.begun, r.took = guest, begun, time.Since(begun)
		return r
	})
}

// record puts the result of a step into the timeline. It also keeps that of a check.
func (v *visit) record(kind outcome.EventKind, s scenario.Step, r result) {
	e := outcome.Event{Kind: kind, DurationUS: max(micros(r.took), 1), Guest: r.guest, Text: s.Name}
	if kind == outcome.LoadEvent && r.late && !s.Check && !s.Tests && s.Expect == nil {
		e.Text += ": it has run for its " + s.Timeout.String()
	} else if !r.passed() {
		e.Text += ": " + r.reason
	}
	if kind == outcome.CheckEvent || s.Check || kind == outcome.HealEvent && s.OverdueFails {
		e.Verdict = r.verdict
	}
	if e = v.note(r.begun, e); e.Verdict == "" {
		return
	}
	c := outcome.Check{
		Name: s.Name, Guest: r.guest, Verdict: r.verdict, Reason: r.reason, AtUS: e.AtUS, DurationUS: e.DurationUS,
	}
	if !r.passed() {
		c.Output = r.output
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.facts.Checks = append(v.facts.Checks, c)
}

// firstProblem returns the first result that is no pass.
func firstProblem(results []result) (r result, found bool) {
	if i := slices.IndexFunc(results, func(r result) bool { return !r.passed() }); i >= 0 {
		return results[i], true
	}
	return r, false
}
