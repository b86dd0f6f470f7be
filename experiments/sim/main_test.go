package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Simulation_FindsEveryBug shows that the invariants are really checked. It takes about 1 minute.
func TestLong_Simulation_FindsEveryBug(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU) // only for its version in the result
	for _, r := range resulttest.Quick[row](t, run).Rows {
		if r.Seeds == 0 {
			t.Errorf("not found: %s", r.Bug)
		}
	}
}
