package harness

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/internal/plural"
	"fermata/protocol/text"
)

// The keys of a signature besides those of assertions. No guest or probe can have their first words as its name.
const scriptKey, killedKey = "(harness) script", "(harness) a driver was killed"

// collect completes the ledgers. It needs the console of a guest that has lost its memory, or does not answer.
func (s *Session) collect(ctx context.Context) {
	s.doubt(s.ask(ctx, testimony.Order{}))
	for _, g := range s.guests {
		var whole bool
		if s.locked(func() { whole = g.obeyed && !g.booted }); whole {
			continue
		}
		console, err := s.cluster.ReadLog(ctx, g.name)
		s.locked(func() {
			isWhole := func(boot uint32) bool { return g.obeyed && boot == g.status.Boot }
			if missing := g.ledger.salvage(console, isWhole, time.Now()); err == nil {
				err = missing
			}
		})
		if err != nil {
			s.doubt(fmt.Errorf("an assertion of %s may be lost: %w", g.name, err))
		}
	}
}

// Sign adds to a signature what the assertions have shown, and what Begin needs to continue from this state.
func (s *Session) Sign(ctx context.Context, signature outcome.Signature) {
	s.collect(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.guests {
		for _, e := range g.ledger.of(testimony.Shown) {
			signature[g.name+" "+e.Name] = ""
		}
	}
	if s.script != nil {
		signature[scriptKey] = s.script.String()
		if s.script.last.Role() == testimony.Finally && s.hasLostDriver() {
			signature[killedKey] = ""
		}
	}
}

// Report is what a harness adds to a trial.
type Report struct {
	Checks []outcome.Check // violated assertions come first, because they say more than an exit status
	Events []outcome.Event
	Doubts []string
	Goals  map[string]bool // see outcome.Trial
}

// Report sums up the trial that has begun at a time. A fault that is a command may have killed test commands.
func (s *Session) Report(ctx context.Context, begun time.Time, faults []outcome.Fault) Report {
	s.collect(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := reporter{Report{Goals: map[string]bool{}}, begun}
	for _, kind := range []testimony.Kind{testimony.Violated, testimony.Failed, testimony.Signalled} {
		for _, g := range s.guests {
			for _, e := range g.ledger.of(kind) {
				if kind != testimony.Signalled || !mayKill(faults, g.name) {
					r.check(g, e, outcome.Fail)
				}
			}
		}
	}
	for _, c := range s.commands {
		r.goal("a run of "+string(c.Command), c.tally().Begun() > 0)
	}
	for _, g := range s.guests {
		r.assertions(g)
		r.commands(g)
	}
	r.Doubts = append(r.Doubts, s.doubts...)
	return r.Report
}

// mayKill reports whether a command of the user's has run as a fault in a guest, or on the host.
func mayKill(faults []outcome.Fault, guest string) bool {
	return slices.ContainsFunc(faults, func(f outcome.Fault) bool {
		return f.Kind == scenario.CommandKind && f.Injected && (len(f.Guests) == 0 || slices.Contains(f.Guests, guest))
	})
}

type reporter struct {
	Report
	begun time.Time
}

func (r *reporter) micros(at time.Time) uint64 { return uint64(max(at.Sub(r.begun), 0).Microseconds()) }

func (r *reporter) goal(name string, met bool) { r.Goals[name] = r.Goals[name] || met }

func (r *reporter) check(g *guest, e entry, v outcome.Verdict) {
	c := outcome.Check{
		Name: text.Shown(e.Name), Guest: g.name, Verdict: v, Reason: e.Reason, Output: e.Detail, AtUS: r.micros(e.heard),
	}
	if r.Checks = append(r.Checks, c); v == outcome.Fail {
		r.Events = append(r.Events, outcome.Event{
			Kind: outcome.CheckEvent, AtUS: c.AtUS, Guest: g.name, Text: c.Name + ": " + c.Reason, Verdict: v,
		})
	}
}

func (r *reporter) assertions(g *guest) {
	for _, e := range g.ledger.entries {
		switch e.Kind {
		case testimony.Asked, testimony.Shown:
			r.goal(`a case of "`+e.Name+`"`, e.Kind == testimony.Shown)
		case testimony.Owed, testimony.Held, testimony.Violated:
			r.goal(`a test of "`+e.Name+`"`, e.Kind != testimony.Owed)
			if e.Kind == testimony.Held && !g.ledger.has(testimony.Violated, e.Name) {
				r.check(g, e, outcome.Pass)
			}
		case testimony.Doubt:
			reason := "guest " + g.name + ": " + e.Reason
			if e.Name != "" {
				reason = verdict.Describe("test command", e.Name, g.name, verdict.WithLastLine(e.Reason, e.Detail))
			}
			r.Doubts = append(r.Doubts, reason)
		}
	}
}

func (r *reporter) commands(g *guest) {
	for _, c := range slices.Sorted(maps.Keys(g.work)) {
		w := g.work[c]
		e := outcome.Event{
			Kind: outcome.LoadEvent, AtUS: r.micros(w.from), DurationUS: r.micros(w.to) - r.micros(w.from), Guest: g.name,
			Text: fmt.Sprintf("%s: %s", c, plural.Count(w.Begun(), "run")),
		}
		if w.Killed > 0 {
			e.Text += fmt.Sprintf(", %d killed", w.Killed)
		}
		if r.Events = append(r.Events, e); w.Ended > 0 && !g.hasFailed(c) {
			r.check(g, entry{testimony.Record{Name: string(c)}, w.to}, outcome.Pass)
		}
	}
}

func (g *guest) hasFailed(c testimony.Command) bool {
	has := func(kind testimony.Kind) bool { return g.ledger.has(kind, string(c)) }
	return has(testimony.Failed) || has(testimony.Doubt)
}
