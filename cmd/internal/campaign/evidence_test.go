package campaign

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

func TestRun_ControlAndSometimes(t *testing.T) {
	r := newRig(t)
	const plans = "checks: [{host: 'true'}]\nplans: [{faults: [{kind: reset, guests: a}]}]\n"
	c := r.run(exitInconclusive, r.file(boots+plans+"control: true\nload: [{host: exit 2}]"))
	if wantVerdicts(t, c, "inconclusive 1 of 1", "inconclusive 1 of 1"); c.Control.Trial != 1 || c.Loads[0].Failed != 2 {
		t.Errorf("%+v, want that the control runs first, and shows the broken load", c)
	}
	r.out += "2"
	c = r.run(exitInconclusive, r.file(boots+plans+"sometimes: [^guest, elected]"))
	junit, err := os.ReadFile(filepath.Join(r.out, "junit.xml"))
	if c.Passed != 1 || !slices.Equal(c.Unseen(), []string{"elected"}) || !strings.Contains(string(junit), `errors="1"`) {
		t.Errorf("%+v; %s, %v", c, junit, err)
	}
}

func TestRun_ALoadThatFailsAfterAFaultMustWorkWithout(t *testing.T) {
	r := newRig(t)
	const plans = "checks: [{host: 'true'}]\nrepeat: 3\nplans: [{faults: [{kind: reset, guests: a}]}]\n"
	c := r.run(exitInconclusive, r.file(boots+plans+"load: [{host: echo no such flag; exit 2}]"))
	wantVerdicts(t, c, "inconclusive 3 of 3")
	if !strings.Contains(c.Plans[0].Reason, "without faults, too: exit status 2") {
		t.Errorf("%+v", c)
	}
	r.out += "2"
	c = r.run(0, r.file(boots+plans+"load: [{host: '! grep reset SEEN && echo >>alone'}]"), "--branches", "2")
	alone, err := os.ReadFile(filepath.Join(r.dir, "alone"))
	if wantVerdicts(t, c, "pass 3 of 3"); len(alone) != 1 || exists(r.out, "trials", "1") {
		t.Errorf("the load has run %d times without faults, want once, and no evidence; %v", len(alone), err)
	}
}

func TestRun_KeepsAFailureOfTheLoadWithoutFaults(t *testing.T) {
	r := newRig(t)
	c := r.run(exitFailed, r.file(boots+`plans: [{faults: [{kind: reset, guests: a}]}]
load: [{host: 'mkdir $FERMATA_TRIAL && ! grep reset SEEN'}, {name: bug, host: grep reset SEEN, check: true}]`))
	if wantVerdicts(t, c, "pass 1 of 1", "fail 1 of 1"); c.Plans[1].Trial != 2 || len(c.Plans[1].Faults) > 0 {
		t.Errorf("%+v", c)
	}
}

// A drain of a node does that.
func TestRun_GoesOnAfterSomebodyHasCheckpointedItsBranch(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + "plans: [{}, {}]\nchecks: [{host: 'touch waits; until test -e taken; do sleep 0.01; done'}]")
	done := make(chan ended, 1)
	go func() { done <- r.start(t.Context(), "run", file, "--out", r.out, "--branches", "1") }()
	waittest.Until(t, patience, "the first trial waits", func() bool { return exists(r.dir, "waits") })
	r.result(r.op.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: r.clusters()[0].GetName()}))
	must(t, os.WriteFile(filepath.Join(r.dir, "taken"), nil, 0o600))
	if e := <-done; e.status != 0 || len(r.trials()) != 2 {
		t.Errorf("%+v", e)
	}
}

func TestRun_ResultsBelongToTheirFiles(t *testing.T) {
	r := newRig(t)
	write := func(name, text string) { must(t, os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o700)) }
	names := []string{"vmlinuz", "audit", "data.txt", "t/check", "lib/deep/rules"}
	must(t, errors.Join(os.Mkdir(filepath.Join(r.dir, "t"), 0o700), os.MkdirAll(filepath.Join(r.dir, "lib/deep"), 0o700)))
	for _, name := range names {
		write(name, "#!/bin/sh\n")
	}
	file := r.file(`spec: {name: s, guests: [{name: a, memory: 16MiB, kernel: vmlinuz}]}
ready: [{expect: ^guest}]
depends: ["*.txt", lib]
checks: [{host: ./audit >>log}, {host: cd t && ./check}]
plans: [{name: x}]`)
	r.run(0, file)
	for _, name := range names {
		write(name, "#!/bin/sh\nfalse\n")
		if e := r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out); !strings.Contains(e.stderr, name) {
			t.Errorf("%+v, want that it names %s", e, name)
		}
		write(name, "#!/bin/sh\n")
		write("log", name)
		r.run(0, file)
	}
	write("more.txt", "")
	must(t, os.Remove(filepath.Join(r.dir, "vmlinuz")))
	if e := r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out); !strings.Contains(e.stderr, "vmlinuz, ") {
		t.Errorf("%+v, want that it names the missing file and the new one", e)
	}
}

func TestExplore_WithoutANewStateIsNoPass(t *testing.T) {
	r := newRig(t)
	const rest = "draw: {plans: 2, from: [{kind: reset, guests: a}]}\nchecks: [{host: 'true'}]"
	r.want(exitInconclusive, "explore", "--out", r.out, r.file(boots+
		"explore: {patterns: tpyo}\n"+rest))
	const fixed = "probes: {fixed: {host: echo a}}\nexplore: {probes: fixed}\n"
	r.want(exitInconclusive, "explore", "--out", r.out+"2", r.file(boots+fixed+rest))
	r.want(exitInconclusive, "explore", "--out", r.out+"3", r.file("checkpoint: "+r.sim(1)[0]+"\n"+fixed+rest))
}

// The fake node has no disks, so each instant has one state.
func TestCrashes_ChecksEachPlanWithOneCutOnABranch(t *testing.T) {
	r := newRig(t)
	const menu = "from: [{kind: power-cut, guests: busy, at: 1ms, for: 1s}, {kind: flip, guests: any}]"
	const rest = "load: [{host: echo >$FERMATA_TRIAL_DIR/acked; sleep 600}]\n" +
		"probes: {busy: {host: test -e $FERMATA_TRIAL_DIR/acked && echo a}}\n" +
		"checks: [{name: bug, host: test -e $FERMATA_TRIAL_DIR/instant/acked && test $FERMATA_TRIAL != 4}]\n"
	c := document[outcome.Campaign](r, exitFailed, "crashes", "--states", "3", "--out", r.out,
		r.file(boots+rest+"draw: {plans: 20, faults: 1..2, "+menu+"}"))
	if c.Passed != 2 || len(c.Crashes) != 3 || c.Crashes[1].Smallest.Lost != "none" || len(r.clusters()) > 0 ||
		len(r.checkpoints()) != 3 { // the first, the state that has failed, and the evidence
		t.Errorf("%+v, checkpoints %v", c, r.checkpoints())
	}
	if said := strings.Join(c.Findings(), " "); !strings.Contains(said, "only the loss of memory") {
		t.Errorf("the findings are %q", said)
	}
	r.want(0, "repeat", r.out, "4") // the first cut and the load without faults have taken two numbers
	r.want(fault.NotFound.ExitCode(), "repeat", r.out, "3")
	r.want(2, "shrink", r.out)
}

func TestCrashes_ResumesItsControl(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + "control: true\nrepeat: 3\nplans: [{faults: [{kind: power-cut, guests: a, for: 1s}]}]\n" +
		"checks: [{host: 'test $FERMATA_TRIAL != 2 || ! mkdir waits || sleep 600'}]")
	r.interrupt("crashes", file, "--out", r.out)
	if c := document[outcome.Campaign](r, 0, "crashes", file, "--out", r.out); c.Control.Passed != 3 || c.Passed != 4 {
		t.Errorf("%+v, control %+v, want three trials of the control and one state", c, c.Control)
	}
}

// threeInOrder has a bug that needs resets of c, b and a, in that order.
const threeInOrder = boots + `probes:
  stage:
    host: sh stage.sh SEEN
explore: {probes: stage, checkpoints: 2}
draw: {plans: 30, from: [{kind: reset, guests: any}]}
confirm: 1
checks: [{name: bug, host: 'test "$(sh stage.sh SEEN)" != a'}]
`

// stageScript prints how far the guests' whole past has come with these resets.
const stageScript = `past() { for from in $(sed -n 's/^from //p' $1); do (past $from.seen); done; cat $1; }
for guest in $(past $1 | sed -n 's/^reset --guests \(.\).*/\1/p'); do
	case $stage$guest in c|cb|ba) stage=$guest;; esac
done
echo $stage
`

func TestExplore_FindsAPathThatRepeatAndShrinkTake(t *testing.T) {
	r := newRig(t)
	must(t, os.WriteFile(filepath.Join(r.dir, "stage.sh"), []byte(stageScript), 0o600))
	file := r.file(threeInOrder)
	c := document[outcome.Campaign](r, exitFailed, "explore", file, "--out", r.out)
	failed := c.Tree[slices.IndexFunc(c.Tree, func(t outcome.Twig) bool { return t.Verdict == outcome.Fail })]
	path := c.Plans[len(c.Plans)-1]
	if failed.Depth < 3 || len(path.Faults) != failed.Depth || path.Repeats() != "2 of 2" || !c.Complete {
		t.Fatalf("%+v", c)
	}
	if kept := r.checkpoints(); len(kept) > 1+2+path.Failed {
		t.Errorf("checkpoints %v, want the first, two states, and those of the failures", kept)
	}
	if e := r.want(exitFailed, "explore", file, "--out", r.out); !strings.Contains(e.stdout, ". . reset guests=") ||
		len(r.trials()) != c.Trials() {
		t.Errorf("%+v, want the tree, and no further trial", e)
	}
	r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out)
	r.want(exitFailed, "repeat", r.out, fmt.Sprint(failed.Trial))
	shrunk := document[outcome.Shrunk](r, 0, "shrink", r.out, "--tries", "1").Plan.Faults
	for i, guest := range "cba" {
		if len(shrunk) != 3 || !strings.Contains(shrunk[i], "guests="+string(guest)) {
			t.Fatalf("the shrunk path is %q", shrunk)
		}
	}
}

// Each trial reaches a new state. The fifth is interrupted after its checkpoint, and a user deletes the other state.
func TestExplore_KeepsItsBudgetAndResumes(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + `probes:
  low: {host: echo abc | cut -c $((1 + FERMATA_TRIAL % 3))}
  high: {host: echo abc | cut -c $((1 + FERMATA_TRIAL / 3))}
explore: {probes: [low, high], checkpoints: 1}
draw: {plans: 8, from: [{kind: reset, guests: any}]}
checks: [{host: 'test $FERMATA_TRIAL != 5 || ! mkdir waits || sleep 600'}]`)
	r.interrupt("explore", file, "--out", r.out)
	kept := r.checkpoints()
	if len(kept) != 3 {
		t.Fatalf("checkpoints %v, want the first, one state, and that of the interrupted trial", kept)
	}
	for _, trial := range r.trials() {
		if id := trial.Step.Checkpoint; slices.Contains(kept, id) {
			_, err := r.op.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: id})
			must(t, err)
		}
	}
	if c := document[outcome.Campaign](r, 0, "explore", file, "--out", r.out); c.Passed != 8 || len(r.checkpoints()) != 2 {
		t.Errorf("%+v, checkpoints %v", c.Tally, r.checkpoints())
	}
}

// Whichever fault comes first is inconclusive. The others follow, and then it comes again.
func TestExplore_TriesAnInconclusiveFaultAgainFirst(t *testing.T) {
	r := newRig(t)
	r.want(exitInconclusive, "explore", "--seed", "3", "--out", r.out, r.file(boots+"explore: {patterns: never}\n"+
		"draw: {plans: 7, from: [{kind: reset, guests: any}, {kind: flip, guests: any}]}\n"+
		"checks: [{host: test $FERMATA_TRIAL != 1 || exit 125}]"))
	if all := r.trials(); all[6].Faults[0].Text != all[0].Faults[0].Text {
		t.Errorf("the first trial has had %s, and the seventh %s", all[0].Faults[0].Text, all[6].Faults[0].Text)
	}
}

func TestSearches_RefuseByName(t *testing.T) {
	r := &rig{t: t, dir: t.TempDir(), address: "unix:nobody"}
	const cut = "plans: [{faults: [{kind: power-cut, guests: a, for: 1s, torn: true}]}]\n"
	for _, tc := range [][3]string{
		{"explore", threeInOrder + "load: [{name: client, host: x}]", `load "client" runs on the host`},
		{"explore", threeInOrder + "load: [{in: stage, type: x}]", "cannot follow a probe"},
		{"explore", "checkpoint: sim@1\nload: [{run: x, check: true, overdue: fail}]\nplans: [{}]", "never overdue"},
		{"explore", boots + resetOfB, `needs "explore"`},
		{"crashes", boots + cut + "probes: {p: {host: x}}\nchecks: [{in: p, forbid: x}]", "cannot use a probe"},
		{"crashes", "spec: {name: c, guests: [{name: a, memory: 1GiB, container: i, hooks: {freeze: true}}]}\n" +
			"ready: [{run: x}]\nchecks: [{run: x}]\nplans: [{faults: [{kind: power-cut, guests: a, for: 1s}]}]",
			"on_failure: continue"},
		{"crashes", boots + resetOfB, "need a plan with a power-cut"},
		{"crashes", threeInOrder + cut, `cannot be combined with "torn"`},
	} {
		if e := r.want(2, tc[0], r.file(tc[1])); !strings.Contains(e.stderr, tc[2]) {
			t.Errorf("%+v, want %q", e, tc[2])
		}
	}
}
