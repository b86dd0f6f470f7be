package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

func TestRun_Quick(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU) // only for its version in the result
	r := resulttest.Quick[row](t, run).Rows[0]
	const calls = 4 // of a round, each with a request and an answer
	if len(r.CommitMS) != 2 || r.LastCutMS[0] <= 0 || r.LastCutMS[0] > r.CommitMS[0] || r.Messages < 2*calls || r.PeakMiB == 0 {
		t.Errorf("%+v: want two checkpoints with their cuts before their commits, and all counts", r)
	}
}
