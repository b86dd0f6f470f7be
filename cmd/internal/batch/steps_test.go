package batch

import (
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/batch/order"
)

// callStep runs a step in an attempt, and returns how it was found. A new one ends as told.
func callStep(t *testing.T, restarts int, command string, end step) (step, error) {
	r := attemptOf(t, "7", restarts, io.Discard)
	r.script.Command = []string{command}
	r.steps = &steps{batchScript: batchScript{dir: ".", restarts: restarts, order: order.Script{Kind: order.Distinct}}}
	r.steps.claimed = restarts
	e, err := r.enterStep(t.Context())
	if err == nil && !e.Ended {
		r.leaveStep(end)
	}
	return e, err
}

func TestSteps_ThatDifferOnlyInVariablesMayBeSkipped(t *testing.T) {
	t.Chdir(t.TempDir())
	keys := map[string]string{}
	for _, c := range []struct {
		restarts   int
		node, name string
		pauses     bool
	}{{0, "x", "a", false}, {0, "x", "b", true}, {1, "y", "b", false}, {1, "y", "c", true}, {2, "x", "c", false}} {
		t.Setenv("NODE", c.node)
		t.Setenv("ADDRESS", c.node)
		t.Setenv("CASE", c.name)
		e, err := callStep(t, c.restarts, "solve", step{Paused: c.pauses, Ended: !c.pauses})
		if key, known := keys[c.name]; err != nil || e.Ended || known && key != e.Key {
			t.Errorf("%v is taken for %s (ended: %t), %v", c, e.Key, e.Ended, err)
		}
		keys[c.name] = e.Key
	}
}

func TestSteps_AreRecognisedWithAHereDocument(t *testing.T) {
	t.Chdir(t.TempDir())
	own, err := unix.Dup(0)
	must(t, err)
	t.Cleanup(func() { must(t, unix.Dup2(own, 0)); must(t, unix.Close(own)) })
	for restarts := range 2 {
		f, err := os.CreateTemp(".", "sh-thd.")
		must(t, err)
		must(t, os.Remove(f.Name()))
		must(t, unix.Dup2(int(f.Fd()), 0))
		must(t, f.Close())
		if e, err := callStep(t, restarts, "a", step{Ended: true}); err != nil || e.Ended != (restarts > 0) {
			t.Errorf("attempt %d: ended: %t, %v", restarts, e.Ended, err)
		}
	}
}

func TestSteps_OfAScriptThatRequeuesItselfRunAgain(t *testing.T) {
	t.Chdir(t.TempDir())
	for restarts, want := range []bool{false, true, false, true} {
		if e, err := callStep(t, restarts, "chunk", step{Ended: true}); err != nil || e.Ended != want {
			t.Errorf("attempt %d: ended: %t, %v", restarts, e.Ended, err)
		}
	}
}

func TestSteps_RunAgainOnceTheScriptHasComeToItsOwnRequeue(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, c := range []struct {
		restarts int
		command  string
		repeated bool
	}{{0, "a", false}, {1, "a", true}, {1, "b", false}, {2, "a", false}, {2, "b", false}, {3, "a", false}} {
		r := attemptOf(t, "7", c.restarts, io.Discard)
		r.script.Command, r.steps = []string{c.command}, &steps{batchScript: batchScript{dir: ".", restarts: c.restarts}}
		r.steps.order = order.Script{Kind: order.Fixed, RequeuesAfter: 2}
		e, err := r.enterStep(t.Context())
		if r.leaveStep(step{Ended: true}); err != nil || e.Ended != c.repeated {
			t.Errorf("%+v: ended: %t, %v", c, e.Ended, err)
		}
	}
}

func TestSteps_ThatAreNeverContinuedEndTheJob(t *testing.T) {
	t.Chdir(t.TempDir())
	_, err := callStep(t, 0, "prepare, which later attempts skip", step{Ended: true})
	must(t, err)
	for restarts, date := range []string{"Monday", "Tuesday", "Wednesday", "Thursday"} {
		if _, err := callStep(t, restarts, "solve "+date, step{Paused: true}); (err != nil) != (restarts == 3) {
			t.Errorf("%s: %v", date, err)
		}
	}
}

func TestSteps_ThatNameAnotherTurnDoNotContinueAnUnfinishedOne(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(order.Variable, "1")
	first, err := callStep(t, 0, "solve", step{Paused: true})
	must(t, err)
	t.Setenv(order.Variable, "2")
	var notices strings.Builder
	r := attemptOf(t, "7", 1, io.Discard)
	r.env.Stderr, r.script.Command = &notices, []string{"solve"}
	r.steps = &steps{batchScript: batchScript{dir: ".", restarts: 1}}
	second, err := r.enterStep(t.Context())
	if err != nil || second.Key == first.Key || !strings.Contains(notices.String(), "--key "+first.Key) {
		t.Errorf("the turns have the keys %s and %s, %v; the job says %q", first.Key, second.Key, err, &notices)
	}
}

// Slurm may requeue a job whose node it cannot reach, while the script there runs on.
func TestSteps_OfADeposedAttemptLeaveTheListAlone(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, c := range []struct {
		restarts             int
		process, command     string
		refused, takesTheKey bool
	}{
		{0, "100", "a", false, true}, {1, "200", "a", false, true}, {0, "100", "b", true, false},
		{2, "300", "a", false, true}, {1, "200", "b", true, false}, {2, "300", "b", false, false},
		{0, "400", "b", false, true}, // a new job with this ID
	} {
		r := attemptOf(t, "7", c.restarts, io.Discard)
		r.script.Command = []string{c.command}
		r.steps = &steps{batchScript: batchScript{dir: ".", restarts: c.restarts, process: c.process}}
		if e, err := r.enterStep(t.Context()); (err != nil) != c.refused || (e.Key == "sim") != c.takesTheKey {
			t.Errorf("%+v: the key is %q, %v", c, e.Key, err)
		}
	}
}
