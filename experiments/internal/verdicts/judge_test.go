package verdicts

import (
	"slices"
	"testing"
)

// honest returns the trials of a campaign as they should be.
func honest(c Campaign) (trials []Trial) {
	reasons := map[flaw]string{deadLoad: `load "x"`, blindCheck: `check "x"`, miss: `fault "x"`, mishap: "guest server"}
	for _, p := range c.plans {
		t := Trial{Verdict: pass, seen: &witness{Loaded: true}}
		if c.flaw != sound {
			t.Verdict, t.Reason = inconclusive, reasons[c.flaw]
		} else if len(p.kinds) > 0 && slices.Contains(c.program.breaks, p.kinds[0]) {
			t.Verdict, t.seen.Lost = fail, 1
		}
		trials = append(trials, t)
	}
	return trials
}

func TestScore_AcceptsOnlyTheTruth(t *testing.T) {
	turn := func(from, to string) func(*Trial) {
		return func(t *Trial) {
			if t.Verdict == from {
				t.Verdict = to
			}
		}
	}
	for name, lie := range map[string]func(*Trial){
		"":                 func(*Trial) {},
		"bugs pass":        turn(fail, pass),
		"bugs are doubted": turn(fail, inconclusive),
		"nothing passes":   turn(pass, inconclusive),
		"the right fail":   turn(pass, fail),
		"flaws pass":       turn(inconclusive, pass),
		"flaws fail":       turn(inconclusive, fail),
		"all are doubted":  func(t *Trial) { t.Verdict = inconclusive },
		"no step runs":     func(t *Trial) { t.seen = nil },
		"faults are void":  func(t *Trial) { turn(fail, pass)(t); t.seen.Lost = 0 },
		"faults overdo it": func(t *Trial) { turn(pass, fail)(t); t.seen.Lost = 1 },
	} {
		for seed := range uint64(20) {
			var score Score
			caught := false
			for _, c := range Draw(seed) {
				trials, status := honest(c), 0
				for i := range trials {
					if lie(&trials[i]); status != statuses[fail] && trials[i].Verdict != pass {
						status = statuses[trials[i].Verdict]
					}
				}
				caught = score.Judge(c, trials, status) != nil || caught
			}
			if caught = caught || score.Check() != nil; caught != (name != "") {
				t.Errorf("seed %d, lie %q: caught: %t, with %+v", seed, name, caught, score)
			}
		}
	}
}
