package main

import (
	"testing"

	"fermata/experiments/result"
)

func TestGoals_SavingsApplyToMemoryThatIsMostlyCache(t *testing.T) {
	x := &experiment{options: options{workloads: workloads("/usr", "all", 1)[:2]}}
	for i, w := range x.workloads {
		for _, r := range []row{
			{arm: arm{stopAndCopy, local}, CacheMiB: float64(i) * 80, StoredMiB: result.Sample{100}, DurableS: result.Sample{2}},
			{arm: arm{noReferences, local}, RestartS: result.Sample{2}},
			{arm: arm{references, local}, StoredMiB: result.Sample{10}, DurableS: result.Sample{1}, RestartS: result.Sample{1}},
			{arm: arm{stopAndCopy, slow}, DurableS: result.Sample{10}},
			{arm: arm{references, slow}, DurableS: result.Sample{3}},
		} {
			r.Workload = w.name
			x.rows = append(x.rows, r)
		}
	}
	goals := x.goals()
	if len(goals) != 5 || goals[0].Got != 0.5 || goals[1].Got != 0.1 || !goals[1].Met || goals[2].Met || !goals[3].Met {
		t.Errorf("goals %+v, want the restart after the boot, then bytes (met), both times (missed, met) and restart", goals)
	}
}
