package main

import (
	"testing"

	"fermata/experiments/result"
)

func TestGoals_SavingsApplyToMemoryThatIsMostlyCache(t *testing.T) {
	x := &experiment{options: options{workloads: workloads("/usr", "all", 1)[:2]}}
	for i, w := range x.workloads {
		x.rows = append(x.rows,
			row{Workload: w.name, Method: stopAndCopy, CacheMiB: float64(i) * 80, StoredMiB: result.Sample{100}, DurableS: result.Sample{10}},
			row{Workload: w.name, Method: noReferences, RestartS: result.Sample{2}},
			row{Workload: w.name, Method: references, StoredMiB: result.Sample{10}, DurableS: result.Sample{3}, RestartS: result.Sample{1}})
	}
	goals := x.goals()
	if len(goals) != 4 || goals[0].Got != 0.5 || goals[1].Got != 0.1 || !goals[1].Met || goals[2].Met {
		t.Errorf("goals %+v, want the restart after the boot, then bytes (met), time (missed) and restart", goals)
	}
}
