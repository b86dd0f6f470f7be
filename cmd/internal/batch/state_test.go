package batch

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/jobstate"
	"fermata/protocol/fault"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// attemptOf returns an attempt of a job with the key sim.
func attemptOf(t *testing.T, id string, restarts int, out io.Writer) *runner {
	r := &runner{env: &app.Env{Stderr: io.Discard, Getenv: os.Getenv}, id: id, key: "sim", requeued: restarts > 0}
	r.request.Key, r.to = r.key, destinationsOf(out, io.Discard, false)
	var err error
	r.notes, err = jobstate.Open(".", r.key)
	must(t, err)
	return r
}

func wantNoNotes(t *testing.T) {
	t.Helper()
	if left, err := os.ReadDir("."); len(left) > 0 || err != nil {
		t.Errorf("the job has left %v, %v", left, err)
	}
}

func TestFirstAllocation_OutlastsLargerNodesAndRefusedJobs(t *testing.T) {
	t.Chdir(t.TempDir())
	var r *runner
	for i, attempt := range []struct {
		fresh, runs bool
		cpus, want  uint32
	}{{true, true, 8, 8}, {true, false, 4, 4}, {false, true, 64, 8}, {true, true, 16, 16}} {
		r = attemptOf(t, "7", 0, io.Discard)
		r.request.Fresh = attempt.fresh
		r.allocation = func() allocation.Job { return allocation.Of([]allocation.Share{{CPUs: attempt.cpus}}) }
		if got := r.firstAllocation().CPUs; got != attempt.want {
			t.Errorf("attempt %d has %d processors, want %d", i+1, got, attempt.want)
		}
		if attempt.runs {
			must(t, r.began(!attempt.fresh))
		}
	}
	r.forgetState(true)
	wantNoNotes(t)
}

func (r *runner) prints(t *testing.T, text string) {
	must(t, r.began(false))
	r.script.Stdout.Rewind()
	_, err := io.WriteString(r.script.Stdout, text)
	must(t, err)
}

func TestNotes_OfAnotherJobHideNoOutput(t *testing.T) {
	t.Chdir(t.TempDir())
	for i, c := range []struct{ id, want string }{{"7", "row\n"}, {"7", ""}, {"8", "row\n"}} {
		var out strings.Builder
		r := attemptOf(t, c.id, i, &out)
		r.script.Command = []string{"solve"}
		if r.prints(t, "row\n"); r.closeStreams() != nil || out.String() != c.want {
			t.Errorf("attempt %d shows %q, want %q", i+1, &out, c.want)
		}
	}
}

func TestConsoles_FailTheJobOnAFullDisk(t *testing.T) {
	t.Chdir(t.TempDir())
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must(t, err)
	r := attemptOf(t, "7", 0, full)
	must(t, r.began(false))
	_, err = io.WriteString(consoles{r}, "row\n")
	must(t, err)
	err = r.conclude(t.Context(), attempt.Result{}, nil)
	if kept, _ := os.ReadFile(r.notes.Path(consoleNote)); err == nil || string(kept) != "row\n" {
		t.Errorf("%v, and the copy has %q", err, kept)
	}
	must(t, full.Close())
}

func TestConclude_RequeuesAPreemptedJobThatWouldEndAtItsLimit(t *testing.T) {
	for _, preempted := range []bool{false, true} {
		r, requeued := attemptOf(t, "7", 0, io.Discard), false
		r.atWalltime, r.requeuesAlways, r.preempted = atEnd, true, func(context.Context) bool { return preempted }
		r.requeue = func(context.Context) error { requeued = true; return nil }
		err := r.conclude(t.Context(), attempt.Result{Outcome: attempt.Paused, Interrupted: true}, nil)
		if requeued != preempted {
			t.Errorf("preempted: %t, requeued: %t, %v", preempted, requeued, err)
		}
	}
}

func TestVariables_LeaveOutWhatTheJobDoesNotHave(t *testing.T) {
	t.Setenv("EMPTY", "")
	r := attemptOf(t, "7", 0, io.Discard)
	r.script.variables = []string{"EMPTY", "NO_SUCH_VARIABLE", "A="}
	if got := r.variables(); !slices.Equal(got, []string{"EMPTY=", "A="}) {
		t.Errorf("%q", got)
	}
}

func TestSteps_AreRecognisedAfterARequeue(t *testing.T) {
	t.Chdir(t.TempDir())
	table := t.TempDir() + "/table"
	enter := func(restarts int, command string) (*runner, step, error) {
		out, err := os.Create(table)
		must(t, err)
		t.Cleanup(func() { must(t, out.Close()) })
		r := attemptOf(t, "7", restarts, out)
		r.script.Command, r.steps = []string{command}, &steps{batchScript: batchScript{dir: ".", restarts: restarts}}
		e, err := r.enterStep(t.Context())
		return r, e, err
	}
	r, a, err := enter(0, "a")
	must(t, err)
	r.prints(t, "of a\n")
	failed := r.conclude(t.Context(), attempt.Result{Status: 3}, nil)
	r, b, err := enter(0, "b")
	if r.leaveStep(step{Paused: true}); a.Key != "sim" || b.Key == a.Key || err != nil {
		t.Fatalf("the keys are %s and %s, %v", a.Key, b.Key, err)
	}
	if _, _, err := enter(0, "c"); !errors.Is(err, errStepPaused) {
		t.Errorf("the step after a pause: %v", err)
	}

	r, e, err := enter(1, "a")
	must(t, err)
	err = r.repeatStep(t.Context(), e)
	if got, _ := os.ReadFile(table); !e.Ended || !errors.Is(err, failed) || string(got) != "of a\n" {
		t.Errorf("%+v repeats %q and %v", e, got, err)
	}
	for _, c := range []struct {
		restarts int
		command  string
	}{{1, "b with a date"}, {2, "b with a date"}} { // the last attempt skips a
		if r, e, err = enter(c.restarts, c.command); e.Key != b.Key || e.Ended || err != nil {
			t.Errorf("%v is taken for %+v, %v", c, e, err)
		}
	}
	r.steps.replaced = true
	must(t, r.conclude(t.Context(), attempt.Result{}, nil))
	wantNoNotes(t)
}

func TestSteps_OfJobsThatAreGoneAreRemoved(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, age := range map[string]time.Duration{"t-1": 2, "t-2": 2, "t-3": 0, "t-other-4": 2} {
		name = jobstate.Prefix + name + stepsSuffix
		must(t, errors.Join(os.Mkdir(name, 0o700), os.Chtimes(name, time.Time{}, time.Now().Add(-age*sweepAfter))))
	}
	known := func(context.Context) ([]string, error) { return []string{"2"}, nil }
	(&steps{batchScript: batchScript{dir: ".", known: known}}).sweep(t.Context(), "t-")
	if left, _ := os.ReadDir("."); len(left) != 3 || left[0].Name() != ".fermata-t-2.steps" {
		t.Errorf("%v remain", left)
	}
}

func TestStreams_AreRepeatedToThePipeOfAScript(t *testing.T) {
	for launched, want := range map[bool]string{false: "row\nwarning\n", true: ""} {
		t.Chdir(t.TempDir())
		r := attemptOf(t, "7", 0, io.Discard)
		r.script.Command = []string{"solve"}
		r.prints(t, "row\n")
		_, err := io.WriteString(r.script.Stderr, "warning\n")
		tee, both, pipeErr := os.Pipe()
		must(t, errors.Join(err, pipeErr, r.closeStreams()))
		r = attemptOf(t, "7", 1, io.Discard)
		r.script.Command, r.to = []string{"solve"}, destinationsOf(both, both, launched)
		must(t, errors.Join(r.began(true), r.closeStreams(), both.Close()))
		if got, _ := io.ReadAll(tee); string(got) != want {
			t.Errorf("launched: %t; the pipe gets %q, want %q", launched, got, want)
		}
		must(t, tee.Close())
	}
}

// A loop of equal commands that is repeated continues its saved turn in its first, whose file is another.
func TestStreams_AreWholeInEachFileOnAWorkstation(t *testing.T) {
	t.Chdir(t.TempDir())
	for run, c := range []struct {
		file, want string
		refusal    error
	}{
		{file: "out.2", want: "row\n"},
		{file: "out.3", refusal: fault.New(fault.Mismatch, "another standard input")},
		{file: "out.1", want: "row\n"},
	} {
		f, err := os.Create(c.file)
		must(t, err)
		r := attemptOf(t, "local-"+c.file, run, f)
		if r.local, r.script.Command = true, []string{"solve"}; run == 0 {
			r.prints(t, "row\n")
		} else {
			must(t, r.began(true))
		}
		ended := r.conclude(t.Context(), attempt.Result{Outcome: attempt.Paused}, c.refusal)
		must(t, f.Close())
		if got, err := os.ReadFile(c.file); string(got) != c.want {
			t.Errorf("%s has %q, %v; the run has ended with: %v", c.file, got, err, ended)
		}
	}
}

func TestConclude_BoundsTheAttemptsOnNodesThatAreTooSmall(t *testing.T) {
	t.Chdir(t.TempDir())
	for n := range maxCramped + 2 {
		r, requeued := attemptOf(t, "7", n+1, io.Discard), false
		r.requeue = func(context.Context) error { requeued = true; return nil }
		if n == 1 { // its guests run, so the count begins again
			must(t, r.began(true))
		}
		err := r.conclude(t.Context(), attempt.Result{Outcome: attempt.Paused, Cramped: n != 1}, nil)
		last := n == maxCramped+1
		if requeued == last || last && !strings.Contains(err.Error(), "checkpoints are kept") {
			t.Errorf("attempt %d: requeued: %t, %v", n+2, requeued, err)
		}
	}
}

func TestForgetState_KeepsWhatAJobNeedsThatHasOnlyAKey(t *testing.T) {
	t.Chdir(t.TempDir())
	r := attemptOf(t, "7", 0, io.Discard)
	_ = r.runInOther(t.Context(), otherSystem{names: names{key: "sim"}}) // it has no nodes
	must(t, jobstate.Save(r.notes, bootedNote, booted{}))
	must(t, jobstate.Save(r.notes, allocationNote, allocation.Job{}))
	must(t, jobstate.Save(r.notes, privateNote, place{}))
	r.forgetState(false)
	left, err := os.ReadDir(r.notes.Path(""))
	if len(left) != 2 || left[0].Name() != bootedNote || left[1].Name() != privateNote {
		t.Errorf("the job has left %v, %v", left, err)
	}
}
