package trial_test

import (
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/operatortest"
	"fermata/protocol/wait/waittest"
)

func withLogins(t *testing.T) *world {
	server, guests := operatortest.WithGuests(t)
	w := worldOf(t, server)
	w.dir = guests.Dir
	return w
}

func TestPhases_BeginWhenTheLoadIsAtWork(t *testing.T) {
	const pause = "{kind: pause, guests: a, for: 1ms, phase: 1}"
	newWorld(t).want(open, "it has not begun: no login", passes+"load: [{in: a, run: work, timeout: 50ms}]", pause)
	newWorld(t).want(pass, "", passes+"load: [{in: a, at: 300ms, type: say late}]", "{kind: flip, guests: a, phase: 1}")
	got := newWorld(t).want(pass, "", passes+"load: [{in: a, type: say working}]", pause)
	if first := got.Timeline[0]; first.Kind != outcome.LoadEvent {
		t.Errorf("timeline %+v, want the load first", got.Timeline)
	}
}

func TestPhases_CarryTheLoad(t *testing.T) {
	w := withLogins(t)
	w.faultless = map[string]outcome.Load{"echo >>~/starts; sleep 600": {}, "say begun": {}}
	w.want(pass, "", `
load:
  - {in: a, run: 'echo >>~/starts; sleep 600', check: true}
  - {in: b, type: say begun, expect: ended}
heal: [{host: test -e a/starts && echo >>heals}]
checks: [{host: 'test $(cat a/starts heals | wc -l) = 3'}]
`, "{kind: flip, guests: a}", "{kind: flip, guests: b, phase: 2}")
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := strings.Count(w.logs["b"], "say begun"); n != 1 {
		t.Errorf("the load was typed %d times", n)
	}
}

func TestPhases_NeedEvidenceOfTheirLoad(t *testing.T) {
	const flip, ended = "{kind: flip, guests: a, phase: 1}", "\nheal: [{host: test -e a/fermata-load-*/status}]"
	for _, c := range []struct {
		verdict             outcome.Verdict
		reason, load, fault string
	}{
		{open, "exit status 3", "[{in: a, run: exit 3}]" + ended, flip},
		{fail, "exit status 3", "[{in: a, run: sleep 600 & exit 3, check: true}]" + ended, flip},
		{fail, "exit status 3", "[{in: a, at: 50ms, run: exit 3, check: true}]" + ended, flip},
		{open, "never seen at work", "[{in: a, run: sleep 600}]", "{kind: reset, guests: a, phase: 1}"},
		{open, "never seen at work", "[{in: a, type: tpyo, expect: done}]", flip},
		{open, `not shown "done"`, "[{in: a, type: tpyo, expect: done, timeout: 5s, check: true}]", flip},
		{fail, `not shown "done"`, "[{in: a, type: tpyo, expect: done, timeout: 5s, check: true, overdue: fail}]", flip},
	} {
		t.Run(c.reason, func(t *testing.T) {
			t.Parallel()
			withLogins(t).want(c.verdict, c.reason, passes+"load: "+c.load, c.fault)
		})
	}
}

func TestOnward_TypesNoLoadThatItsStateHas(t *testing.T) {
	w := newWorld(t)
	s := w.stage(passes + "load: [{type: say work}]\nplans: [{faults: [{kind: flip, guests: a, phase: 1}]}]")
	from := outcome.Trial{Number: 3, Step: &outcome.Step{Typed: []string{"1 b"}}}
	got, err := trial.Onward(from, func(outcome.Signature) bool { return false })(t.Context(), s, w.order(s))
	must(t, err)
	waittest.Until(t, time.Minute, "a has its load", func() bool { return strings.Contains(w.log("a"), "work") })
	if got.Verdict != pass || w.log("b") != "" {
		t.Errorf("%s: %s; b shows %q", got.Verdict, got.Reason, w.log("b"))
	}
}

func TestPhases_HealOnlyByTheirOwnLines(t *testing.T) {
	const text = "heal: [{in: a, expect: up, timeout: 500ms}]\nchecks: [{in: a, forbid: bug}]"
	w, faults := newWorld(t), []string{"{kind: flip, guests: a}", "{kind: flip, guests: a, phase: 2}"}
	w.print("a", "up\n")
	w.want(open, "healing step", text, faults...)
	w.print("a", "bug\n")
	w.want(fail, "bug", text, faults...)
}

func TestLoadAlone_WaitsOnlyForAnswers(t *testing.T) {
	w := newWorld(t)
	s := w.stage(passes + "plans: [{}]\nload: [{host: sleep 600}, {in: a, type: tpyo, expect: done, timeout: 3s}]")
	got, err := trial.LoadAlone(time.Millisecond)(t.Context(), s, w.order(s))
	failures := map[string]bool{}
	for _, l := range got.Loads {
		failures[l.Name] = l.Failure != ""
	}
	if err != nil || len(failures) != 2 || failures["sleep 600"] || !failures["tpyo"] {
		t.Errorf("%+v, %v", got.Loads, err)
	}
}

func TestTypedLoad_IsNotOverdueIfItsAnswerMayBeLost(t *testing.T) {
	t.Parallel()
	w := withLogins(t)
	w.incomplete = true
	const load = "load: [{in: a, type: tpyo, expect: done, timeout: 5s, check: true, overdue: fail}]"
	w.want(open, "may lack output", passes+load, "{kind: flip, guests: a, phase: 1}")
}
