package outcome

import "fmt"

// Count adds a verdict.
func (t *Tally) Count(v Verdict) {
	switch v {
	case Pass:
		t.Passed++
	case Fail:
		t.Failed++
	default:
		t.Inconclusive++
	}
}

// Trials returns how many verdicts were counted.
func (t Tally) Trials() int { return t.Passed + t.Failed + t.Inconclusive }

// Verdict returns Fail if a trial has failed, Pass if all have passed, and otherwise Inconclusive.
func (t Tally) Verdict() Verdict {
	switch {
	case t.Failed > 0:
		return Fail
	case t.Inconclusive > 0 || t.Passed == 0:
		return Inconclusive
	}
	return Pass
}

// Repeats says how often the verdict has come out, such as "2 of 3".
func (t Tally) Repeats() string {
	times := map[Verdict]int{Pass: t.Passed, Fail: t.Failed, Inconclusive: t.Inconclusive}[t.Verdict()]
	return fmt.Sprintf("%d of %d", times, t.Trials())
}
