package verdict_test

import (
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/verdict"
)

// sound returns the facts of a pass: a load from 10 to 50, a fault from 20 to 30 at two guests, and a check.
func sound() verdict.Facts {
	return verdict.Facts{
		Loads:   []verdict.Load{{Name: "write", From: 10, To: 50, Ran: true}},
		HasLoad: true,
		Faults: []verdict.Fault{{
			Text: "drop", From: 20, To: 30, Targets: []string{"a", "b"},
			Hits: 3, GuestHits: map[string]uint64{"a": 1, "b": 2},
		}},
		Checks: []outcome.Check{{Name: "audit", Verdict: outcome.Pass}},
	}
}

func TestOf(t *testing.T) {
	type facts = *verdict.Facts
	const pass, fail, open = outcome.Pass, outcome.Fail, outcome.Inconclusive
	fails := func(f facts) { f.Checks[0].Verdict = fail }
	breaks := func(f facts) { f.Loads[0].To, f.Loads[0].Failure = 11, "exit status 1" }
	late := func(f facts) { f.Faults[0].From, f.Faults[0].To = 60, 70 }
	early := func(f facts) { f.Faults[0].From, f.Faults[0].To = 0, 5 }
	lingers := func(f facts) { f.Faults[0].Lingers = true }
	lost := func(f facts) { f.Lost = []string{"node n2 is gone"} }
	halfWay := func(f facts) { f.Faults[0].Failures = []string{"bad log"} }
	less := func(f facts) { f.Faults[0].Harmless = true }
	unhealed := func(f facts) { f.Doubts = []string{"no healing"} }
	noFaults := func(f facts) { f.Faults = nil }
	noChecks := func(f facts) { f.Checks = nil }
	struck := func(f facts) { f.Loads[0].Failure = "timeout" }
	triggered := func(f facts) { f.Faults[0].Triggered = true }
	disturbed := func(f facts) { f.Disturbed = true }
	alone := func(failure string) func(facts) {
		return func(f facts) { f.Faultless = map[string]outcome.Load{"write": {Failure: failure}} }
	}
	briefly := func(f facts) { f.Faultless = map[string]outcome.Load{"write": {Pending: true}} }
	delayed := func(f facts) { f.Faults[0].After, f.Faults[0].To = 20, 30 }
	pending := func(f facts) { f.Loads[0].Pending = true }
	typed := func(f facts) { f.Loads[0].Guest, f.Loads[0].To, f.Loads[0].Endless = "a", 11, true }
	boots := func(f facts) { f.Faults[0].Boots, f.Faults[0].Lingers = true, true }
	again := func(f facts) { f.Faults = append(f.Faults, verdict.Fault{Text: "later", From: 40, To: 45, Hits: 1}) }
	absent := func(f facts) { f.Loads[0].Ran, f.Loads[0].To, f.Loads[0].Failure = false, 11, "not found" }
	optional := func(f facts) { f.Faults[0].Optional = true }
	misses := func(f facts) { f.Faults[0].Hits = 0 }
	cutAfter := func(after time.Duration) func(facts) {
		return func(f facts) {
			f.Faults[0].Triggered, f.Faults[0].Cut = true, &verdict.Cut{After: after, Needs: 250 * time.Millisecond}
		}
	}
	cutOff, cutLate := cutAfter(249900*time.Microsecond), cutAfter(250*time.Millisecond)
	type change = func(facts)
	for name, tc := range map[string]struct {
		changes []change
		want    outcome.Verdict
		says    string
	}{
		"all is well":    {nil, pass, ""},
		"no load":        {[]change{func(f facts) { f.Loads, f.HasLoad = nil, false }}, pass, ""},
		"a late load":    {[]change{func(f facts) { f.Loads = nil }}, open, "no load was at work"},
		"no faults":      {[]change{noFaults}, pass, ""},
		"a failed check": {[]change{fails}, fail, `check "audit"`},
		"an open check":  {[]change{func(f facts) { f.Checks[0].Verdict = open }}, open, `check "audit"`},
		"no check":       {[]change{noChecks}, open, "no check has run"},
		"later checks":   {[]change{noChecks, func(f facts) { f.ChecksFollow = true }}, pass, ""},

		"a load that has not run":       {[]change{func(f facts) { f.Loads[0].Ran = false }}, open, `load "write"`},
		"a load that fails too early":   {[]change{breaks}, open, "before any fault: exit status 1"},
		"a load that fails in control":  {[]change{breaks, noFaults}, open, "before any fault"},
		"a load that a fault may break": {[]change{struck, triggered}, open, "never seen at work: timeout"},
		"but works alone":               {[]change{struck, alone("")}, pass, ""},
		"and fails alone":               {[]change{struck, alone("no flag")}, open, "without faults, too: no flag"},
		"a load after earlier faults":   {[]change{breaks, noFaults, disturbed, alone("")}, pass, ""},
		"which may be broken":           {[]change{breaks, noFaults, disturbed}, open, "never seen"},
		"a broken load, a failed check": {[]change{breaks, fails}, open, "exit status 1 (which may be the cause"},
		"which is that load":            {[]change{breaks, fails, func(f facts) { f.Loads[0].Judged = true }}, fail, ""},
		"or judges a checkpoint":        {[]change{breaks, fails, func(f facts) { f.OfState = true }}, fail, "audit"},
		"a struck load, a failed check": {[]change{struck, alone(""), fails}, fail, "audit"},
		"that fails alone, too":         {[]change{struck, alone("no"), fails}, open, "timeout (which may be"},

		"a check without its load":   {[]change{absent, fails}, open, "not found (which may be the cause"},
		"that a fault may stop":      {[]change{absent, early, fails}, fail, "audit"},
		"but that cannot run alone":  {[]change{absent, early, alone("no"), fails}, open, "not found"},
		"or whose guest has crashed": {[]change{absent, fails, func(f facts) { f.Crashed = true }}, fail, "audit"},
		"a cut long after the load":  {[]change{func(f facts) { f.Faults[0].After = 40 }}, open, "no load was at work"},

		"a load without a result":  {[]change{pending}, open, "never seen at work"},
		"that works alone":         {[]change{pending, alone("")}, pass, ""},
		"if only for a while":      {[]change{pending, briefly}, pass, ""},
		"which excuses no failure": {[]change{struck, briefly}, open, "never seen"},
		"typed before a late cut":  {[]change{typed, boots, early, delayed}, pass, ""},
		"a typed load":             {[]change{typed, again}, pass, ""},
		"that a boot ends":         {[]change{typed, boots}, pass, ""},
		"before another fault":     {[]change{typed, boots, again}, open, `"later": no load was at work`},
		"typed during a boot":      {[]change{typed, boots, early}, open, "no load was at work"},

		"a fault after the load":       {[]change{late}, open, "no load was at work"},
		"a reset after the load":       {[]change{late, lingers}, open, "no load was at work"},
		"a fault at the load's last":   {[]change{late, triggered}, pass, ""},
		"a fault that is over earlier": {[]change{early}, open, "no load was at work"},
		"a reset before the load":      {[]change{early, lingers}, pass, ""},

		"a fault that is cut off":     {[]change{cutOff}, open, "after 249ms, but it needs 250ms"},
		"one that has had its time":   {[]change{cutLate}, pass, ""},
		"but no hit meanwhile":        {[]change{cutLate, misses}, open, `nothing, and "duration: load" ended it`},
		"even if it has hit nothing":  {[]change{cutOff, misses}, open, "an earlier line"},
		"beside one that is not":      {[]change{cutOff, again}, open, "an earlier line"},
		"which excuses it":            {[]change{cutOff, optional, again}, pass, ""},
		"but has broken a check":      {[]change{cutOff, fails}, fail, "audit"},
		"and the load before a check": {[]change{cutOff, struck, alone(""), fails}, fail, "audit"},

		"a refused fault":    {[]change{func(f facts) { f.Faults[0].Problem = "not here" }}, open, "not here"},
		"no hit":             {[]change{func(f facts) { f.Faults[0].Hits = 0 }}, open, "hit nothing"},
		"a spared target":    {[]change{func(f facts) { f.Faults[0].GuestHits["b"] = 0 }}, open, "no effect on b"},
		"older nodes":        {[]change{func(f facts) { f.Faults[0].GuestHits = nil }}, pass, ""},
		"some hits unknown":  {[]change{func(f facts) { f.Faults[0].Unknown = []string{"n2"} }}, open, "unknown: n2"},
		"a fault that fails": {[]change{halfWay}, open, "it has failed: bad log"},
		"one that does less": {[]change{halfWay, less}, open, "it has failed: bad log"},
		"but breaks a check": {[]change{halfWay, less, fails}, fail, "audit"},
		"and a failed check": {[]change{halfWay, fails}, open, `may be the cause of check "audit"`},

		"an optional miss":       {[]change{optional, misses}, open, "hit nothing"},
		"beside one that hits":   {[]change{optional, misses, again}, pass, ""},
		"which excuses no other": {[]change{misses, again}, open, "hit nothing"},
		"and no refusal":         {[]change{optional, again, func(f facts) { f.Faults[0].Problem = "no" }}, open, ": no"},

		"a lost node":              {[]change{lost}, open, "node n2"},
		"and a check that fails":   {[]change{lost, fails}, open, "node n2 is gone (which may be"},
		"no healing":               {[]change{unhealed}, open, "no healing"},
		"no healing, failed check": {[]change{unhealed, fails}, fail, "(after no healing)"},
	} {
		f := sound()
		for _, change := range tc.changes {
			change(&f)
		}
		if got, why := verdict.Of(f); got != tc.want || !strings.Contains(why, tc.says) || (why == "") != (got == pass) {
			t.Errorf("%s: %s, %q; want %s, %q", name, got, why, tc.want, tc.says)
		}
		depends := strings.Contains(tc.says, "never seen") || name == "that a fault may stop"
		if names := verdict.Unproven(f); (len(names) > 0) != depends {
			t.Errorf("%s: the verdict depends on a run of %v without faults", name, names)
		}
	}
}
