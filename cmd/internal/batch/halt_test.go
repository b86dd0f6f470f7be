package batch

import (
	"errors"
	"io"
	"testing"
)

func TestHalt_StopsOnlyItsOwnAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		halted, next batchScript
		stops        bool
	}{
		"the next command":   {halted: batchScript{process: "5"}, next: batchScript{process: "5"}, stops: true},
		"one that srun runs": {halted: batchScript{process: "5"}, stops: true},
		"one after srun":     {next: batchScript{process: "5"}, stops: true},
		"the next attempt":   {next: batchScript{claimed: 1, restarts: 1}},
		"a job with that ID": {halted: batchScript{process: "5"}, next: batchScript{process: "6"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			must(t, c.halted.noteHalt("7", false))
			r := attemptOf(t, "7", c.next.restarts, io.Discard)
			r.steps = &steps{batchScript: c.next}
			if _, err := r.enterStep(t.Context()); errors.Is(err, errStepPaused) != c.stops || err != nil && !c.stops {
				t.Errorf("the command is stopped by: %v", err)
			}
		})
	}
}

func TestHalt_DoesNotMakeAFinishedCommandRunAgain(t *testing.T) {
	t.Chdir(t.TempDir())
	for restarts := range 3 {
		if e, err := callStep(t, restarts, "a", step{Ended: true}); err != nil || e.Ended != (restarts > 0) {
			t.Errorf("attempt %d: ended: %t, %v", restarts, e.Ended, err)
		}
		must(t, batchScript{claimed: restarts}.noteHalt("7", true))
	}
}

func TestHalt_DoesNotSkipATurnOfAScriptThatRequeuesItself(t *testing.T) {
	t.Chdir(t.TempDir())
	for restarts := range 2 {
		_, err := callStep(t, restarts, "chunk", step{Ended: true})
		must(t, err)
	}
	must(t, batchScript{claimed: 2}.noteHalt("7", true))
	if e, err := callStep(t, 3, "chunk", step{Ended: true}); err != nil || e.Ended {
		t.Errorf("ended: %t, %v", e.Ended, err)
	}
}
