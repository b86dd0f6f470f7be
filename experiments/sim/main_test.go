package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestRun_FindsEveryBug shows that the invariants are really checked.
func TestRun_FindsEveryBug(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU) // only for its version in the result
	for _, r := range resulttest.Quick[row](t, run).Rows {
		if r.Seeds == 0 {
			t.Errorf("not found: %s", r.Bug)
		}
	}
}
