package trial_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/operatortest"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

const (
	pass, fail, open = outcome.Pass, outcome.Fail, outcome.Inconclusive

	passes, fails = "checks: [{host: 'true'}]\n", "checks: [{host: 'false'}]\n"
	reset         = "{kind: reset, guests: a}"
	misses        = "{kind: drop, port: 1, for: 1ms}"
)

// until is a command that returns when a file exists.
func until(file string) string { return "until test -e " + file + "; do sleep 0.01; done" }

func TestVerdicts(t *testing.T) {
	for _, c := range []struct {
		verdict      outcome.Verdict
		reason, text string
		faults       []string
	}{
		{pass, "", passes, []string{reset}},
		{fail, `check "false": exit status 1`, fails, nil},
		{fail, `1, after it printed "2"`, "checks: [{host: seq 2; false}]", nil},
		{fail, "exit status 1", fails, []string{misses}},
		{fail, `check "exit 3"`, "checks: [{host: exit 125}, {host: exit 3}]", nil},
		{open, "it has hit nothing", passes, []string{reset, misses}},
		{open, "not here", passes, []string{"{kind: drop, port: 2, for: 1ms}"}},
		{open, "half way", fails, []string{"{kind: drop, port: 3, for: 1ms}"}},
		{open, "too little", passes, []string{"{kind: drop, port: 4, for: 1ms}"}},
		{fail, "exit status 1", fails, []string{"{kind: drop, port: 4, for: 1ms}"}},
		{open, "no effect on b", passes, []string{"{kind: drop, guests: 'a,b', port: 5, for: 1ms}"}},
		{open, "no console has shown", passes + "duration: 1ms", []string{"{kind: reset, guests: a, when: x}"}},
		{open, "exit status 125", "checks: [{host: exit 125}]", nil},
		{open, "exit status 127", "checks: [{host: no-such-program}]", nil},
		{open, "signal: killed", "checks: [{host: kill -9 $$}]", nil},
		{open, "has not ended within 20ms", "checks: [{host: sleep 600, timeout: 20ms}]", nil},
		{fail, "has not ended within 20ms", "checks: [{host: sleep 600, timeout: 20ms, overdue: fail}]", nil},
		{open, "before any fault: exit status 1", passes + "load: [{host: 'false'}]", nil},
		{open, "never seen at work", passes + "load: [{host: 'false'}]", []string{reset}},
		{open, "no load was at work", passes + "load: [{wait: 1ns}]", []string{"{kind: reset, guests: busy, at: 1ns}"}},
		{fail, "it has not ended", passes + "heal: [{host: sleep 600, timeout: 20ms, overdue: fail}]", nil},
		{pass, "", "checks: [{host: 'false; true'}]", nil},
		{fail, "exit status 1", "strict: true\nchecks: [{host: 'false; true'}]", nil},
		{open, "exit status 127", "strict: true\nchecks: [{host: no-such-program | sort}]", nil},
		{pass, "", "checks: [{host: grep -q unix_ns.*reset $FERMATA_TRIAL_DIR/timeline.jsonl}]", []string{reset}},
		{pass, "", "checks: [{host: test -e undone}]", []string{"{host: touch it, undo: mv it undone, for: 1ms}"}},
		{open, "exit status 3", passes, []string{"{host: exit 3}"}},
		{open, `"undo" of`, fails, []string{"{host: 'true', undo: 'false', for: 1ms}"}},
		{open, `load "no-such-program"`, passes + "load: [{host: no-such-program}]", nil},
		{fail, `check "false"`, "load: [{host: 'false', check: true}]", nil},
		{pass, "", passes + "heal: [{host: 'test -e once || ! touch once'}]", nil},
		{open, `healing step "false"`, passes + "heal: [{host: 'false', timeout: 20ms}]", nil},
		{open, `healing step "false"`, fails + "heal: [{host: 'false', timeout: 20ms}]", nil},
		{open, "no login", "checks: [{run: 'true', timeout: 1s}]", nil},
		{pass, "", "checks: [{host: test $FERMATA_SEED.$FERMATA_TRIAL.$FERMATA_CLUSTER = 42.7.demo}]", nil},
	} {
		newWorld(t).want(c.verdict, c.reason, c.text+"\nprobes: {busy: {host: sleep 0.3; echo a}}", c.faults...)
	}
}

func TestPhases_ComeInOrder(t *testing.T) {
	text := "load: [{host: 'test -e reset && " + until("pause") + " && ! test -e clear', check: true}]\n" +
		"heal: [{host: test -e clear && touch healed}]\nchecks: [{host: test -e healed}]"
	got := newWorld(t).want(pass, "", text, "{kind: flip, guests: b, at: 30ms}", reset,
		"{kind: pause, guests: a, at: 31ms, for: 50ms}")
	flip, pause, check := got.Faults[0], got.Faults[2], got.Checks[1]
	if flip.AtUS < 30_000 || flip.Hits != 1 || pause.ForUS != 50_000 || check.AtUS < pause.AtUS+pause.ForUS {
		t.Errorf("faults %+v, check %+v", got.Faults, check)
	}
	byTime := func(a, b outcome.Event) int { return cmp.Compare(a.AtUS, b.AtUS) }
	if len(got.Timeline) != 6 || !slices.IsSortedFunc(got.Timeline, byTime) || got.Timeline[5].Verdict != pass {
		t.Errorf("timeline %+v", got.Timeline)
	}
}

func TestFaults_CanEndWithTheLoad(t *testing.T) {
	const text = passes + "duration: load\nload: [{host: 'true'}]"
	w := newWorld(t)
	if w.want(pass, "", text, "{kind: pause, guests: a, for: 1h}"); !w.has("clear") {
		t.Error("the fault was not cleared")
	}
	w.want(open, "the load ended before it began", text, "{kind: reset, guests: a, at: 1h}")
}

func TestFaults_ThatStayPreventChecks(t *testing.T) {
	w := newWorld(t)
	w.deaf = true
	w.want(open, "no answer", fails, reset)
}

func TestFault_StrikesTheGuestThatShowsItsPattern(t *testing.T) {
	text := passes + "load: [{in: b, type: say acked $FERMATA_SEED}, {host: " + until("reset") + "}]"
	got := newWorld(t).want(pass, "", text, `{kind: reset, guests: match, when: '^\w: acked 42$', at: 5ms}`)
	seen := got.Timeline[slices.IndexFunc(got.Timeline, func(e outcome.Event) bool {
		return e.Kind == outcome.ConsoleEvent
	})]
	if f := got.Faults[0]; !slices.Equal(f.Guests, []string{"b"}) || seen.Text != "b: acked 42" ||
		f.AtUS < seen.AtUS+5000 {
		t.Errorf("fault %+v after %+v", f, seen)
	}
}

func TestFault_StrikesAtTheLastLineOfTheLoad(t *testing.T) {
	const typed, strike = "load: [{in: a, type: say saved, expect: saved}]\n", "{kind: reset, guests: match, when: saved"
	for _, c := range []struct {
		verdict             outcome.Verdict
		reason, text, fault string
	}{
		{pass, "", typed, strike + "}"},
		{pass, "", "load: [{in: a, type: say saved}, {in: a, expect: saved}]", strike + "}"},
		{pass, "", typed + "duration: load", strike + "}"},
		{open, "the load ended before it began", typed + "duration: load", strike + ", at: 1h}"},
		{open, "the load ended before it began", typed + "duration: load", "{kind: pause, guests: a, when: saved, for: 1h}"},
	} {
		w := newWorld(t)
		w.lags = true
		w.want(c.verdict, c.reason, passes+c.text, c.fault)
	}
}

func TestFault_ThatEndsWithTheLoadNeedsTime(t *testing.T) {
	const load, when = "load: [{in: a, type: say saved, expect: saved}", ", guests: b, when: saved, for: 1h}"
	const ends, pause, brief = passes + "duration: load\n", "{kind: pause" + when, 200 * time.Millisecond
	leading := func() *world {
		w := newWorld(t)
		w.leads = true
		return w
	}
	for _, c := range []struct{ text, fault string }{
		{load + "]", pause},
		{load + "]", "{kind: partition" + when},
		{load + "]", "{kind: hold, count: 1" + when},
		{load + "]", "{kind: delay, count: 1, delay: 1s" + when},
		{load + ", {wait: 50ms}]", "{kind: delay, count: 1, delay: 1ms, jitter: 1s" + when},
		{load + "]", "{kind: reorder, count: 1" + when},
		{"load: [{type: say saved, expect: saved}]", pause},
	} {
		machinetest.Promptly(t, brief, "a fault at the load's last line", func() time.Duration {
			got, err := leading().start(t.Context(), ends+c.text, c.fault)
			must(t, err)
			lasted := time.Duration(got.Faults[0].ForUS) * time.Microsecond
			if lasted <= brief && (got.Verdict != open || !strings.Contains(got.Reason, "an earlier line")) {
				t.Errorf("%s, %s for %s: %s: %s", c.text, c.fault, lasted, got.Verdict, got.Reason)
			}
			return lasted
		})
	}
	for _, needsNoTime := range []string{"drop, count: 1", "disk-error", "power-cut"} {
		leading().want(pass, "", ends+load+"]", "{kind: "+needsNoTime+when)
	}
	leading().want(pass, "", ends+load+", {wait: 2s}]", pause)
	leading().want(pass, "", passes+load+"]", "{kind: pause, guests: b, when: saved, for: 100ms}")
}

func TestFault_NamesTheEndOfTheLoadAsItsCause(t *testing.T) {
	const ends, load = passes + "duration: load\n", "load: [{host: 'until test -e begun; do sleep 0.01; done'}]"
	newWorld(t).want(open, `"duration: load" stopped its command`, ends+load, "{host: touch begun; sleep 600, at: 1ms}")
	newWorld(t).want(open, `hit nothing, and "duration: load" ended it after`, ends+"load: [{wait: 1ms}]",
		"{kind: drop, port: 1, for: 1h}")
	for _, moreTimeIsNoHelp := range []string{misses, "{kind: kill-process, guests: a, for: 1h}"} {
		got := newWorld(t).want(open, "hit nothing", ends+"load: [{wait: 50ms}]", moreTimeIsNoHelp)
		if strings.Contains(got.Reason, "duration") {
			t.Errorf("%s: %s", moreTimeIsNoHelp, got.Reason)
		}
	}
}

func TestFault_IgnoresLinesBeforeAndAfterTheLoad(t *testing.T) {
	w := newWorld(t)
	w.print("a", "saved\n")
	w.afterLoad = "saved\r\n"
	w.want(open, "while the load ran", passes+"load: [{host: touch ended}]", "{kind: reset, guests: a, when: saved}")
}

func TestProbes(t *testing.T) {
	const strike = "{kind: reset, guests: not leader}"
	for _, probe := range []string{
		"{host: 'test -e once && echo a; touch once'}", "{type: say leader, expect: 'a: leader'}",
	} {
		got := newWorld(t).want(pass, "", passes+"probes: {leader: "+probe+"}", strike)
		if !slices.Equal(got.Faults[0].Guests, []string{"b"}) {
			t.Errorf("%s: fault %+v", probe, got.Faults[0])
		}
	}
	newWorld(t).want(open, "has found no guest", passes+"probes: {leader: {host: echo c, timeout: 50ms}}", strike)
}

func TestConsoleChecks(t *testing.T) {
	for _, c := range []struct {
		verdict       outcome.Verdict
		reason, check string
	}{
		{pass, "", "{forbid: oops}"},
		{fail, `in a: the console shows "kernel panic"`, "{forbid: panic}"},
		{fail, "last words", "{forbid: last}"},
		{pass, "", "{in: a, expect: '^booted$'}"},
		{open, "in b: the console has not shown", "{in: b, expect: booted, timeout: 20ms}"},
		{pass, "", "{in: b, type: say fine, expect: fine, forbid: '^#'}"},
		{open, "", "{in: a, type: say hello, expect: booted, timeout: 100ms}"},
		{open, "", "{in: b, type: echo fine, expect: fine, timeout: 100ms}"},
		{fail, "b: lost 42", "{in: b, type: say lost $FERMATA_SEED, expect: 'b:', forbid: lost}"},
	} {
		w := newWorld(t)
		w.print("a", "booted\r\nkernel \x1b[31mpanic\r\nlast words")
		w.want(c.verdict, c.reason, "checks: ["+c.check+"]")
	}
	w := newWorld(t)
	w.print("a", "panic\nfine\n")
	w.trimmed = len("panic\n")
	w.want(open, "dropped a part", "checks: [{in: a, forbid: panic}]")
}

func TestIncompleteConsole_ProvesOnlyWhatItShows(t *testing.T) {
	incomplete := func() *world {
		w := newWorld(t)
		w.print("a", "shown\n")
		w.incomplete = true
		return w
	}
	incomplete().want(open, "may lack output", "checks: [{in: a, forbid: panic}]")
	incomplete().want(open, "may lack output", "checks: [{in: a, expect: done, timeout: 1s, overdue: fail}]")
	incomplete().want(open, "may lack output", "load: [{in: a, type: say it}]\n"+passes)
	incomplete().want(fail, "shown", "checks: [{in: a, forbid: shown}]")
	incomplete().want(pass, "", "checks: [{in: a, expect: shown}]")
}

func TestEcho_MatchesNoPattern(t *testing.T) {
	const load = "load: [{in: a, type: false && echo DONE}, {in: a, at: 50ms, type: say over, expect: 'a: over'}]\n"
	newWorld(t).want(open, "has not shown", load+"checks: [{in: a, expect: DONE, timeout: 200ms}]")
	newWorld(t).want(pass, "", load+"checks: [{forbid: DONE}]")
	newWorld(t).want(open, "no console has shown", load+passes, "{kind: reset, guests: a, when: DONE}")
	for _, line := range []string{"lost say over", "lost -> say over"} {
		w := newWorld(t)
		w.print("a", line+"\n")
		w.want(fail, line, load+"checks: [{forbid: 'lost.*over'}]")
	}
}

func TestFault_LongAfterItsPatternNeedsALoad(t *testing.T) {
	const text = passes + "duration: 1s\nload: [{in: a, type: say saved, expect: saved}]"
	newWorld(t).want(open, "no load was at work", text, "{kind: reset, guests: a, when: saved, at: 2s}")
}

func TestHostCommands_KeepGoTestFromItsCache(t *testing.T) {
	w := newWorld(t)
	stored := filepath.Join(w.dir, "env")
	must(t, os.WriteFile(stored, []byte("GOFLAGS=-tags=stored\n"), 0o600))
	t.Setenv("GOENV", stored)
	for own, want := range map[string]string{"": "-tags=stored", "-v": "-v"} {
		t.Setenv("GOFLAGS", own)
		w.want(pass, "", `checks: [{host: 'test "$(go env GOFLAGS)" = "-count=1 `+want+`"'}]`)
	}
}

func TestSync_NamesGuestsInWhichItFails(t *testing.T) {
	w := newWorld(t)
	var told []string
	must(t, trial.Sync(t.Context(), w.stage(passes), []string{"nobody"}, func(line string) { told = append(told, line) }))
	if len(told) != 1 || !strings.HasPrefix(told[0], "cannot run sync in nobody") {
		t.Errorf("it has told %q", told)
	}
}

func TestForbidInTheLoad_SeesAllOfTheTrial(t *testing.T) {
	newWorld(t).want(fail, "b: lost",
		"load: [{forbid: 'b: lost', check: true}, {in: b, at: 50ms, type: say lost, expect: lost}]")
}

func TestGuests_ThatEndAreNoticed(t *testing.T) {
	type status = *api.GuestStatus
	ends := func(how api.GuestEnding) func(status) {
		return func(g status) { g.State, g.Ending, g.Reason = api.GuestState_GUEST_STATE_DEAD, how, "why" }
	}
	panics := ends(api.GuestEnding_GUEST_ENDING_PANICKED)
	boots := func(n uint64) func(status) { return func(g status) { g.Resets = &api.GuestResets{Count: n} } }
	for _, c := range []struct {
		verdict      outcome.Verdict
		reason, text string
		change       func(status)
	}{
		{fail, `check "no guest crashes" in a: why`, passes, panics},
		{pass, "", passes + "may_end: a", panics},
		{open, "powered itself off", passes, ends(api.GuestEnding_GUEST_ENDING_POWERED_OFF)},
		{open, "may be the cause", fails, ends(api.GuestEnding_GUEST_ENDING_UNSPECIFIED)},
		{open, "has restarted", fails, func(g status) { g.Epoch++ }},
		{pass, "", passes, boots(2)},
		{open, "has booted again", passes, boots(3)},
	} {
		w := newWorld(t)
		w.Edit = func(cluster *api.Cluster) {
			if w.has("reset") {
				c.change(cluster.GetGuests()[1])
			}
		}
		w.want(c.verdict, c.reason, c.text, reset)
	}
}

func TestGuests_ThatAnnounceACrashHaveCrashed(t *testing.T) {
	for text, verdict := range map[string]outcome.Verdict{passes: fail, passes + "may_end: a": pass} {
		w := newWorld(t)
		w.print("a", "\r\n"+plan.Crashes+"\r\n"+plan.Prefix+"sh has ended with status 1\r\n")
		if got := w.want(verdict, "", text, reset); verdict == fail && !strings.HasSuffix(got.Reason, "with status 1") {
			t.Errorf("the reason is %q", got.Reason)
		}
	}
}

func TestPowerCut_HasItsDisksWatchedFromTheStart(t *testing.T) {
	newWorld(t).want(pass, "", "load: [{host: test -e disk-watch && "+until("power-cut")+", check: true}]",
		"{kind: power-cut, guests: a, at: 1ms, for: 1ms}")
}

func TestPowerCut_IsWatchedUnlessThePlanWatchesItsGuest(t *testing.T) {
	w := newWorld(t)
	w.want(pass, "", passes, "{kind: disk-watch, guests: a, for: 1ms}", "{kind: power-cut, guests: 'a,b', for: 1ms}")
	first := w.injected[0].GetFault()
	if len(w.injected) != 3 || first.GetKind() != "disk-watch" || first.Guests[0] != "b" {
		t.Errorf("injected %v, want one further watch, for b", w.injected)
	}
}

func TestTypedLoad_IsNotOneThatTheShellRefuses(t *testing.T) {
	const flip, typed = "{kind: flip, guests: a}", "heal: [{in: a, type: say healed, expect: 'a: healed'}]\n"
	w := newWorld(t)
	w.print("a", "sh: echo: not found\n")
	w.want(pass, "", passes+typed+"load: [{in: a, type: echo 42}]", flip)
	newWorld(t).want(open, "ehco: not found", passes+typed+"load: [{in: a, type: ehco 42}]", flip)
	for shown, want := range map[string]outcome.Verdict{
		"# work 42\n-bash: wrte: command not found\n":                       open,
		"# work 42\n[1] 7\n/bin/sh: 1: ./writer: Permission denied\n":       open,
		"# work 42\nsh: syntax error: unexpected \"done\"\n":                open,
		"# work 42\nnohup: failed to run command 'wrte': No such file\n":    open,
		"debian login: work 42\n":                                           open,
		"# work 42\nrm: cannot remove 'old': No such file or directory\n":   pass,
		"# work 42\nwriting\nsh: ./writer: not found, after a disk error\n": pass,
	} {
		w, reason := newWorld(t), map[outcome.Verdict]string{open: "the console shows"}
		w.print("a", shown)
		w.want(want, reason[want], passes+typed+"load: [{in: a, type: work 42}]", flip)
	}
	for _, load := range []string{`"root\nwork 42"`, `"\nwork 42"`} {
		w := newWorld(t)
		w.print("a", "debian login: root\nwelcome\nsh: other: not found\n")
		w.want(pass, "", passes+typed+"load: [{in: a, type: "+load+"}]", flip)
	}
}

func TestUntilCut_IsNotTheEndOfTheLoad(t *testing.T) {
	const plans = `
plans:
  - faults:
      - {kind: partition, guests: b, when: saving, for: 1h}
      - {kind: power-cut, guests: a, when: saving, at: 50ms, after: 100ms, for: 1s}`
	// The first has to be halted. The second ends before that, as a command does that loses its guest.
	for _, load := range []string{"{in: a, expect: saved}", "{host: " + until("power-cut") + "}"} {
		for try := 1; ; try++ { // on a busy machine, the power cut may come before the partition
			w := newWorld(t)
			s := w.stage(passes + "duration: load\nload: [{in: a, type: say saving}, " + load + "]" + plans)
			got, err := trial.UntilCut(1, &trial.Instant{})(t.Context(), s, w.order(s))
			if must(t, err); !got.Faults[0].Injected && try < machinetest.Attempts {
				continue
			}
			if got.Faults[0].Problem != "" {
				t.Errorf("%s: %s", load, got.Faults[0].Problem)
			}
			break
		}
	}
}

func TestUntilCut_LooksForForbiddenLines(t *testing.T) {
	w := newWorld(t)
	s := w.stage("load: [{in: a, type: say DATA LOST, expect: LOST}]\nchecks: [{host: 'false'}, {forbid: 'a: DATA'}]\n" +
		"plans: [{faults: [{kind: power-cut, guests: a, when: 'a: DATA', for: 1s}]}]")
	got, err := trial.UntilCut(1, &trial.Instant{})(t.Context(), s, w.order(s))
	if err != nil || got.Verdict != fail || !strings.Contains(got.Reason, "DATA LOST") {
		t.Errorf("%s: %s, %v", got.Verdict, got.Reason, err)
	}
}

func TestLostDataPlane_OverridesAFailedCheck(t *testing.T) {
	w := newWorld(t)
	w.planeDies = true
	w.want(open, "network lan may have lost frames",
		fails+"load: [{host: 'until test -s $FERMATA_TRIAL_DIR/lan.pcapng; do sleep 0.01; done'}]")
}

// The test runs itself, and the fault kills that process.
func TestHostFault_IsUndoneAfterTheCampaignHasDied(t *testing.T) {
	if dir := os.Getenv("UNDO_DIR"); dir != "" {
		newWorld(t).want(pass, "", passes, "{host: kill -9 $PPID, undo: touch $UNDO_DIR/undone, for: 1h}")
		return
	}
	dir := t.TempDir()
	victim := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	victim.Env = append(os.Environ(), "UNDO_DIR="+dir, "TMPDIR="+dir, "GOTMPDIR="+dir)
	if err := victim.Run(); err == nil || !strings.Contains(err.Error(), "killed") {
		t.Fatalf("%v, want that the fault kills the process", err)
	}
	waittest.Until(t, time.Minute, "the fault is undone", func() bool {
		_, err := os.Stat(filepath.Join(dir, "undone"))
		return err == nil
	})
}

func TestEvidence(t *testing.T) {
	const leaves = "load: [{host: touch $FERMATA_TRIAL_DIR/history}]\n"
	w := newWorld(t)
	if got := w.want(pass, "", leaves+passes); got.Evidence != nil || w.has("trials/7") {
		t.Errorf("a pass keeps %+v", got.Evidence)
	}
	if e := w.want(open, "", passes, misses).Evidence; e.Checkpoint != "" || len(e.Consoles) != 2 {
		t.Errorf("an inconclusive trial keeps %+v", e)
	}
	w.print("a", "\x1b]0;title\abefore the end\n")
	got := w.want(fail, "", leaves+`checks: [{host: 'printf "why\377"; false'}]`)
	e := got.Evidence
	log, err := os.ReadFile(filepath.Join(w.dir, e.Consoles[0].Path))
	must(t, err)
	if string(log) != "before the end\n" || e.Consoles[0].Tail != string(log) || got.Checks[0].Output != "why\uFFFD" ||
		e.Checkpoint == "" || !w.has(e.Captures[0]) || !w.has("trials/7/history") || len(e.Problems) > 0 {
		t.Errorf("console %q, evidence %+v, checks %+v", log, e, got.Checks)
	}
}

func TestInterrupt_ClearsFaultsAndEndsCommands(t *testing.T) {
	w := newWorld(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		_, err := w.start(ctx, fails+"load: [{host: 'sleep 600 & echo $! > new; mv new pid; wait'}]",
			"{kind: pause, guests: a, for: 1h}")
		ended <- err
	}()
	waittest.Until(t, time.Minute, "the load runs", func() bool { return w.has("pid") })
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) || !w.has("clear") || w.has("trials/7") {
		t.Errorf("error %v, cleared: %t", err, w.has("clear"))
	}
	pid, err := os.ReadFile(filepath.Join(w.dir, "pid"))
	must(t, err)
	waittest.Until(t, time.Minute, "the load's child has ended", func() bool {
		command, _ := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/cmdline")
		return !strings.HasPrefix(string(command), "sleep")
	})
}

func TestCommandsInGuests(t *testing.T) {
	server, guests := operatortest.WithGuests(t)
	w := worldOf(t, server)
	w.dir = guests.Dir
	guests.Refuse("b", 2) // as while it boots
	// The kill comes when the load runs. It must end that command, and the check must log in again.
	got := w.want(fail, `check "seed" in b: exit status 1`, `
probes:
  leader: {run: test $GUEST = a}
  busy: {host: test -e a/running && echo a}
load: [{in: leader, run: 'touch ~/running; sleep 600', timeout: 1h}]
checks: [{name: seed, run: 'echo $FERMATA_GUEST $FERMATA_SEED; test $GUEST = a'}]
`, "{kind: kill, guests: busy, at: 1ms, for: 1ms}")
	if len(got.Checks) != 2 || got.Checks[0].Verdict != pass || !strings.HasSuffix(got.Checks[1].Output, "b 42\n") {
		t.Errorf("checks %+v", got.Checks)
	}
}

func TestPrepare_SaysWhyItStillWaits(t *testing.T) {
	w := newWorld(t)
	s := w.stage(passes + "ready: [{name: up, host: test -e told || ! echo no quorum, timeout: 20s}]")
	must(t, trial.Prepare(t.Context(), s, w.dir, func(doing string) {
		if strings.Contains(doing, "no quorum") {
			must(t, os.WriteFile(filepath.Join(w.dir, "told"), nil, 0o600))
		}
	}))
}

func TestPrepare(t *testing.T) {
	w := newWorld(t)
	prepare := func(text string) error {
		return trial.Prepare(t.Context(), w.stage(passes+text), w.dir, func(string) {})
	}
	must(t, prepare("ready: [{host: 'test -e once || ! touch once'}]\nsetup: [{host: test -e once && touch set}]"))
	if !w.has("set") {
		t.Error("the setup has not run")
	}
	err := prepare("setup:\n  - host: echo first; echo no disk; false")
	if want := `f.yaml:3: setup step`; !strings.HasPrefix(fmt.Sprint(err), want) ||
		!strings.HasSuffix(fmt.Sprint(err), `exit status 1, after it printed "no disk"`) {
		t.Errorf("error %v", err)
	}
	if err := prepare("ready: [{expect: up, timeout: 20ms}]"); fault.ClassOf(err) != fault.Deadline {
		t.Errorf("error %v", err)
	}
}

func TestRehearse_NamesFaultsThatNoGuestTakes(t *testing.T) {
	w := newWorld(t)
	err := trial.Rehearse(t.Context(), w.stage(passes+`probes: {leader: {host: echo b}}
draw:
  from:
    - {kind: clock, guests: leader, step: 1s}
    - {kind: clock, guests: a, step: 1s..2s}
`))
	if fmt.Sprint(err) != "f.yaml:6: not here" || w.has("clock") {
		t.Errorf("error %v", err)
	}
}

func TestFault_BehindASlowProbeIsLate(t *testing.T) {
	text := passes + "load: [{in: a, type: say saved, expect: 'a: saved'}]\nprobes: {slow: {host: sleep 1.1; echo a}}"
	got := newWorld(t).want(open, "no load was at work", text, "{kind: flip, guests: slow, when: 'a: saved'}")
	if got.Faults[0].LateUS < 1e6 {
		t.Errorf("fault %+v", got.Faults[0])
	}
}

func TestInit_SaysWhoIsToBlame(t *testing.T) {
	const exits, unhealed = plan.Restarts + "db has ended with status 1\n", "heal: [{in: a, expect: up, timeout: 50ms}]"
	for _, c := range []struct {
		shown, steps string
		verdict      outcome.Verdict
		reason       string
	}{
		{plan.Fails + "\n" + plan.Prefix + "db has ended\n", passes, fail, "db has ended"},
		{plan.Broken + "\n" + plan.Prefix + "mount: EIO\n", fails, open, "container a: mount: EIO"},
		{plan.Restarts + "db has ended with status 139 (segmentation fault)\n", passes, fail, "139"},
		{plan.Restarts + "sh has ended with status 134; it starts again\n", passes, fail, "134"},
		{strings.Repeat(exits, 5), passes, pass, ""},
		{strings.Repeat(exits, 5), passes + unhealed, fail, "has ended 5 times"},
		{strings.Repeat(plan.Restarts+plan.Killed+"\n", 5), passes + unhealed, open, "healing step"},
	} {
		w := newWorld(t)
		w.print("a", c.shown)
		w.want(c.verdict, c.reason, c.steps)
	}
}
