package campaign

import (
	"os"
	"path/filepath"
	"testing"
)

func TestJudge_ExcusesOnlyDoubtOfDisturbedTrials(t *testing.T) {
	c, booted := Campaign{Mode: Run, Victim: "g1", Doomed: true}, `check "intact g1" in g1`
	for _, test := range []struct {
		trial           Trial
		disturbed, fine bool
	}{
		{Trial{Name: "hold", Verdict: Pass}, false, true},
		{Trial{Name: "hold", Verdict: Inconclusive}, false, false},
		{Trial{Name: "hold", Verdict: Inconclusive}, true, true},
		{Trial{Name: "hold", Verdict: Fail, Reason: booted}, true, false},
		{Trial{Name: bootPlan, Verdict: Fail, Reason: booted}, false, true},
		{Trial{Name: bootPlan, Verdict: Fail, Reason: `check "no guest crashes" in g1`}, true, false},
		{Trial{Name: bootPlan, Verdict: Pass}, true, false},
	} {
		if err := c.Judge([]Trial{test.trial}, test.disturbed); (err == nil) != test.fine {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestJudgeEnd_WantsAllTrialsAndTheirStatus(t *testing.T) {
	pass, fail, open := Trial{Verdict: Pass}, Trial{Verdict: Fail}, Trial{Verdict: Inconclusive}
	for _, test := range []struct {
		trials []Trial
		status int
		fine   bool
	}{
		{[]Trial{pass, pass}, 0, true},
		{[]Trial{pass}, 0, false},
		{[]Trial{pass, pass, pass}, 0, false},
		{[]Trial{pass, open}, 0, false},
		{[]Trial{pass, open}, StatusInconclusive, true},
		{[]Trial{fail, open}, StatusInconclusive, false},
		{[]Trial{fail, open}, StatusFailed, true},
	} {
		if err := (Campaign{Mode: Run}).JudgeEnd(test.trials, test.status); (err == nil) != test.fine {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestTrials_IgnoresHalfALine(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "trials.jsonl"), []byte("{\"number\": 7}\n{\"num"), 0o600); err != nil {
		t.Fatal(err)
	}
	if all, err := Trials(dir); err != nil || len(all) != 1 || all[0].Number != 7 {
		t.Errorf("got %+v, %v; want trial 7", all, err)
	}
}
