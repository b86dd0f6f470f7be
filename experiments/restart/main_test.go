package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestRun_Quick runs the experiment with a small guest, which checks its memory after each way to bring it back.
func TestRun_Quick(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t))
	if len(doc.Rows) != 1 || len(doc.Rows[0].IncomingMS) != 1 || len(doc.Rows[0].BranchMS) != 1 {
		t.Errorf("rows %+v, want one with one measurement of each arm", doc.Rows)
	}
}
