package campaign

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

// resetOfB has a bug that shows when guest b is reset.
const resetOfB = `checks: [{name: "b \e[2Jlives", host: '! grep "^reset.* b " SEEN'}]
plans:
  - name: control
  - faults: [{kind: reset, guests: b}]
  - faults: [{kind: reset, guests: a}]
`

func verdicts(c outcome.Campaign) (all []string) {
	for _, p := range c.Plans {
		all = append(all, fmt.Sprint(p.Verdict(), " ", p.Repeats()))
	}
	return all
}

func wantVerdicts(t *testing.T, c outcome.Campaign, want ...string) {
	t.Helper()
	if got := verdicts(c); !slices.Equal(got, want) {
		t.Fatalf("verdicts %q, want %q: %+v", got, want, c)
	}
}

func TestRun_FindsAFailureAndKeepsWhatShowsIt(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + resetOfB)
	c := r.run(exitFailed, file)
	wantVerdicts(t, c, "pass 1 of 1", "fail 3 of 3", "pass 1 of 1")
	failed := r.trials()[1]
	e := failed.Evidence
	if !c.Complete || len(r.clusters()) > 0 || !slices.Contains(r.checkpoints(), e.Checkpoint) || len(e.Problems) > 0 {
		t.Errorf("campaign %+v, clusters %v, evidence %+v", c, r.clusters(), e)
	}
	for _, name := range []string{"report.html", "junit.xml", "campaign.json", e.Captures[0], e.Consoles[2].Path} {
		if !exists(r.out, name) {
			t.Errorf("%s is missing", name)
		}
	}

	table := r.want(exitFailed, "run", file, "--out", r.out)
	if len(r.trials()) != 5 || !strings.Contains(table.stderr, "no trial was missing") ||
		!strings.Contains(table.stdout, failed.Command) || strings.Contains(table.stdout, "\x1b") {
		t.Errorf("%d trials after %q, %q", len(r.trials()), table.stdout, table.stderr)
	}
	r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out, "--seed", "2")

	must(t, os.Remove(file))
	again := execute(t.Context(), strings.Fields(failed.Command)[2:]...)
	if last := r.trials()[5]; again.status != exitFailed || last.Plan != 2 || last.Seed != failed.Seed ||
		strings.Contains(again.stderr, "\x1b") {
		t.Errorf("%s: %+v, trial %+v", failed.Command, again, last)
	}

	mine := r.sim(1)
	r.want(0, "clean", r.out)
	if !slices.Equal(r.checkpoints(), mine) || len(r.clusters()) != 1 || exists(r.out) {
		t.Errorf("checkpoints %v and clusters %v remain", r.checkpoints(), r.clusters())
	}
}

func TestRun_CountsVerdictsThatDoNotRepeat(t *testing.T) {
	r := newRig(t)
	c := r.run(exitFailed, r.file(boots+"plans: [{name: x}]\nrepeat: 2\nchecks: [{host: test $FERMATA_TRIAL != 2}]"))
	if wantVerdicts(t, c, "fail 1 of 4"); c.Plans[0].Trial != 2 {
		t.Errorf("plan %+v", c.Plans[0])
	}
}

func TestRun_FailFast(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + resetOfB + "confirm: 1")
	c := r.run(exitFailed, file, "--fail-fast")
	if wantVerdicts(t, c, "pass 1 of 1", "fail 2 of 2"); c.Complete {
		t.Error("the campaign is called complete")
	}
	wantVerdicts(t, r.run(exitFailed, file), "pass 1 of 1", "fail 2 of 2", "pass 1 of 1")
}

func TestRun_TouchesTheUsersClusterOnlyIfTold(t *testing.T) {
	r := newRig(t)
	from := r.sim(2)[0]
	epoch := r.agent.Epoch("sim")
	file := r.file("checkpoint: " + from + "\nload: [{host: grep -x 'from " + from + "' SEEN, check: yes}]\n" + resetOfB)
	wantVerdicts(t, r.run(exitFailed, file), "pass 1 of 1", "fail 3 of 3", "pass 1 of 1")
	if all := r.clusters(); len(all) != 1 || r.agent.Epoch("sim") != epoch {
		t.Errorf("clusters %v", all)
	}
	r.want(0, "repeat", r.out, "1", "--rollback")
	r.want(0, "clean", r.out)
	if all := r.clusters(); len(all) != 1 || all[0].GetState() != api.ClusterState_CLUSTER_STATE_RUNNING ||
		r.agent.Epoch("sim") == epoch || len(r.checkpoints()) != 2 {
		t.Errorf("clusters %v, checkpoints %v", all, r.checkpoints())
	}
}

func TestRun_BranchesRunSideBySide(t *testing.T) {
	r := newRig(t)
	const meets = "touch $FERMATA_CLUSTER.here; until test $(ls *.here | wc -l) -ge 3; do sleep 0.01; done"
	file := r.file(boots + "load: [{host: '" + meets + "', check: yes}]\n" + resetOfB)
	wantVerdicts(t, r.run(exitFailed, file, "--branches", "3", "--repeat", "2"),
		"pass 2 of 2", "fail 4 of 4", "pass 2 of 2")
	if all := r.clusters(); len(all) > 0 {
		t.Errorf("clusters %v remain", all)
	}
}

// interrupt runs a command until the file "waits" exists. It then lets later commands go on.
func (r *rig) interrupt(args ...string) {
	r.t.Helper()
	ctx, cancel := context.WithCancelCause(r.t.Context())
	done := make(chan ended, 1)
	go func() { done <- r.start(ctx, args...) }()
	waittest.Until(r.t, patience, "a command waits", func() bool { return len(done) > 0 || exists(r.dir, "waits") })
	cancel(app.ErrInterrupted)
	if e := <-done; e.status != app.ExitInterrupted {
		r.t.Fatalf("%+v", e)
	}
}

// waitsOnce is a command for interrupt.
const waitsOnce = "test -e waits || { touch waits; sleep 600; }"

func TestRun_ResumesAfterAnInterrupt(t *testing.T) {
	for _, flags := range [][]string{nil, {"--branches", "1"}} {
		r := newRig(t)
		file := r.file(boots + `setup: [{host: echo >> setups}]
duration: load
load: [{host: 'test $FERMATA_TRIAL = 1 || ` + waitsOnce + `', check: yes}]
draw: {plans: 3, from: [{kind: partition, guests: any, for: 1h}]}`)
		r.interrupt(append([]string{"run", file, "--out", r.out}, flags...)...)
		all := r.clusters()
		if len(all) != 1 || all[0].GetState() != api.ClusterState_CLUSTER_STATE_RUNNING ||
			len(r.agent.ActiveFaults(all[0].GetName())) > 0 || len(r.trials()) != 1 || !exists(r.out, "report.html") {
			t.Errorf("clusters %v, trials %+v", all, r.trials())
		}
		wantVerdicts(t, r.run(0, file, flags...), "pass 1 of 1", "pass 1 of 1", "pass 1 of 1")
		if setups, _ := os.ReadFile(filepath.Join(r.dir, "setups")); len(setups) != 1 || len(r.clusters()) > 0 {
			t.Errorf("%d setups, clusters %v", len(setups), r.clusters())
		}
	}
}

func TestRun_BeginsAgainWithACorrectedFile(t *testing.T) {
	r := newRig(t)
	const rest = "checks: [{host: exit 125}]\nplans:\n  - faults: [{kind: reset, guests: a}]"
	e := r.want(2, "run", r.file(boots+"setup: [{host: 'false'}]\n"+rest), "--out", r.out)
	if !strings.Contains(e.stderr, "Test.yaml:3: setup step") || len(r.clusters()) != 1 {
		t.Errorf("%+v, clusters %v", e, r.clusters())
	}
	r.agent.Inject(coordinatortest.CheckFault, coordinatortest.Refuse(fault.Invalid, "not here"))
	if e = r.want(2, "run", r.file(boots+rest), "--out", r.out); !strings.Contains(e.stderr, "Test.yaml:5: ") {
		t.Errorf("%+v", e)
	}
	wantVerdicts(t, r.run(exitInconclusive, r.file(boots+"\n"+rest)), "inconclusive 1 of 1")
	if len(r.clusters()) > 0 || len(r.checkpoints()) != 1 {
		t.Errorf("clusters %v, checkpoints %v", r.clusters(), r.checkpoints())
	}
}

func TestRun_StartsNothingWithAWrongFile(t *testing.T) {
	r := &rig{t: t, dir: t.TempDir(), address: "unix:nobody"}
	r.out = filepath.Join(r.dir, "out")
	e := r.want(2, "run", r.file(boots+resetOfB+"  - faults: [{kind: reset, guests: d}]\nheal: [{in: e, type: x}]"),
		"--out", r.out)
	if !strings.Contains(e.stderr, "Test.yaml:8: guests: there is no guest") || exists(r.out) ||
		!strings.Contains(e.stderr, "Test.yaml:9: in: ") || !strings.HasSuffix(e.stderr, "2 problems") {
		t.Errorf("%+v", e)
	}
	file := r.file(boots + resetOfB)
	for _, flags := range []string{"--rollback", "--plans=1", "--branches=0", "--repeat=0", "--set=X", "--set=X=1"} {
		r.want(2, "run", file, "--out", r.out, flags)
	}
	if got := document[preview](r, 0, "check", file, "--repeat", "2"); got.Trials != 6 ||
		got.First[1].Faults[0] != "reset guests=b" {
		t.Errorf("%+v", got)
	}
}

func TestRun_LeavesNoDescriptorsOrGoroutines(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // or finalizers would close what was forgotten
	r := newRig(t)
	file := r.file(boots + "checks: [{forbid: panic}, {expect: guest}]\nload: [{type: hello}]\n" +
		"draw: {from: [{kind: reset, guests: any}]}")
	held := func() int {
		open, err := os.ReadDir("/proc/self/fd")
		must(t, err)
		return len(open) + runtime.NumGoroutine()
	}
	r.run(0, file, "--plans", "1")
	const trials = 24
	before := held()
	r.out += "2"
	r.run(0, file, "--plans", fmt.Sprint(trials))
	waittest.Until(t, patience, "all is given back", func() bool { return held() < before+trials/2 })
}

func TestShrink_FindsTheFaultThatMatters(t *testing.T) {
	r := newRig(t)
	// The bug needs a reset of b and a pause of at least 30 ms, and even then shows only every other time.
	file := r.file(boots + `confirm: 0
duration: load
load: [{wait: 1ms}]
checks:
  - name: bug
    host: |
      grep -q '^reset.*guests [ac,]*b' SEEN && grep -Eq '^pause.*for ([3-9].|1..)ms' SEEN || exit 0
      test -e again || ! touch again || exit 1
      rm again; test $(cat count 2>&- | wc -l) != 2 || ` + waitsOnce + `; echo >> count
  - {name: other, host: grep -q ^reset SEEN}
plans:
  - faults:
      - {kind: flip, guests: a}
      - {kind: reset, guests: all}
      - {kind: drop, for: 10ms}
      - {kind: pause, guests: c, for: 160ms}`)
	r.run(exitFailed, file)
	r.interrupt("shrink", r.out, "--tries", "2")
	if got := document[outcome.Shrunk](r, 0, "shrink", r.out, "--tries", "2", "--budget", "1"); got.Minimal ||
		len(got.Plan.Faults) == 4 {
		t.Errorf("%+v, want what the interrupted search had found", got)
	}
	got := document[outcome.Shrunk](r, 0, "shrink", r.out, "--tries", "2")
	if !slices.Equal(got.Plan.Faults, []string{"reset guests=b", "pause guests=c for=40ms"}) || !got.Minimal ||
		got.Check != "bug" || got.Plan.Repeats() != "1 of 2" || len(r.clusters()) > 0 {
		t.Errorf("%+v", got)
	}
	if e := execute(t.Context(), append(strings.Fields(got.Plan.Command)[2:], "--times", "2")...); e.status != exitFailed {
		t.Errorf("%s: %+v", got.Plan.Command, e)
	}
}

func TestShrink_KeepsAFailureReliable(t *testing.T) {
	r := newRig(t)
	// A pause of less than 40 ms shows the bug only every other time.
	r.run(exitFailed, r.file(boots+`confirm: 0
checks:
  - host: |
      grep -q ^pause SEEN || exit 0
      ! grep -q 'for [48]0ms' SEEN && { rm again || ! touch again; }
plans: [{faults: [{kind: pause, guests: c, for: 80ms}]}]`))
	got := document[outcome.Shrunk](r, 0, "shrink", r.out, "--tries", "2")
	if !slices.Equal(got.Plan.Faults, []string{"pause guests=c for=40ms"}) || got.Plan.Failed != 2 {
		t.Errorf("%+v", got)
	}
}

func TestShrink_TakesBackWhatFailedOnlyByLuck(t *testing.T) {
	r := newRig(t)
	r.run(exitFailed, r.file(boots+`confirm: 0
checks:
  - host: |
      grep -q ^pause SEEN || exit 0
      ! grep -q 'for 80ms' SEEN && ! mkdir once
plans: [{faults: [{kind: reset, guests: a}, {kind: pause, guests: c, for: 80ms}]}]`))
	got := document[outcome.Shrunk](r, 0, "shrink", r.out, "--tries", "1")
	if !slices.Equal(got.Plan.Faults, []string{"pause guests=c for=80ms"}) || got.Plan.Failed != 1 || got.Minimal {
		t.Errorf("%+v", got)
	}
}

func TestShrink_NeedsAFailureThatRepeats(t *testing.T) {
	r := newRig(t)
	r.run(exitFailed, r.file(boots+"plans: [{name: x}]\nconfirm: 1\nchecks: [{host: test $FERMATA_TRIAL != 1}]"))
	r.want(2, "shrink", r.out, "--trial", "2")
	r.want(3, "shrink", r.out, "--trial", "3")
	if e := r.want(11, "shrink", r.out); !strings.Contains(e.stderr, "has not repeated in 3 trials") ||
		len(r.clusters()) > 0 {
		t.Errorf("%+v, clusters %v", e, r.clusters())
	}
}

func TestBisect_FindsTheIntervalOnBranches(t *testing.T) {
	r := newRig(t)
	ids := r.sim(7)
	epoch := r.agent.Epoch("sim")
	file := r.file(fmt.Sprintf(`checks:
  - host: |
      case $(cat SEEN) in *%s|*%s) exit 0;; *%s) exit 125;; esac; false`, ids[0], ids[1], ids[2]))
	got := document[outcome.Bisection](r, 0, "bisect", file, "sim")
	if got.Good != ids[1] || got.Bad != ids[3] || len(got.Judged) > 5 {
		t.Errorf("%+v of %v", got, ids)
	}
	r.want(3, "bisect", file, "sim", "--to", ids[1])
	r.want(exitFailed, "bisect", file, "sim", "--from", ids[5])
	r.want(exitInconclusive, "bisect", file, "sim", "--from", ids[2], "--to", ids[2])
	r.want(3, "bisect", file, "other")
	r.interrupt("bisect", r.file("checks: [{host: '"+waitsOnce+"'}]"), "sim")
	if len(r.clusters()) != 1 || r.agent.Epoch("sim") != epoch || !slices.Equal(r.checkpoints(), ids) {
		t.Errorf("clusters %v, checkpoints %v", r.clusters(), r.checkpoints())
	}
}

func TestHelp_ShowsAValidFile(t *testing.T) {
	f, err := scenario.Parse(scenario.Source{Path: "help", Text: strings.Split(fileHelp, "\n\n")[1]})
	must(t, err)
	must(t, f.CheckRunnable())
	must(t, f.CheckGuests([]string{"g1", "g2"}))
}

func TestCheck_WarnsOfTypographicQuotes(t *testing.T) {
	r := newRig(t)
	e := r.want(0, "check", r.file(boots+resetOfB+"heal: [{forbid: “panic”}]"))
	if !strings.Contains(e.stderr, "forbid has typographic quotes") {
		t.Errorf("%+v", e)
	}
}

func TestRun_GoesOnWithMorePlansAndRetries(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + `control: true
draw: {plans: 1, from: [{kind: reset, guests: any}]}
checks: [{host: test $FERMATA_TRIAL != 2 || exit 125}]`)
	wantVerdicts(t, r.run(exitInconclusive, file), "inconclusive 1 of 1", "pass 1 of 1")
	c := r.run(exitInconclusive, file, "--plans", "3")
	if len(r.trials()) != 4 || c.Control.Number != 4 || c.Control.Trial != 1 || len(c.Plans[1].Faults) != 1 {
		t.Errorf("%d trials, campaign %+v", len(r.trials()), c)
	}
	r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out, "--plans", "2")
	if c = r.run(0, file, "--plans", "3", "--retry"); c.Retried != 1 || c.Passed != 4 || c.Plans[0].Trial != 5 {
		t.Errorf("campaign %+v", c)
	}
}

func TestRun_DoesNotBlameGuestsForALoadThatNeverWorks(t *testing.T) {
	const rest = "\nconfirm: 0\nplans: [{faults: [{kind: reset, guests: a}]}]\nchecks: [{host: 'false'}]"
	for load, status := range map[string]int{
		"no-such-program": exitInconclusive, "exit 1": exitInconclusive, "! grep reset SEEN": exitFailed,
	} {
		r := newRig(t)
		r.run(status, r.file(boots+"load: [{host: '"+load+"'}]"+rest))
	}
}
