package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Final takes about 1 minute.
func TestLong_Final(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.NetNS, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t))
	if len(doc.Rows) != 3 || len(doc.Goals) != 1 {
		t.Fatalf("rows %+v and goals %+v, want three arms and one goal", doc.Rows, doc.Goals)
	}
	for _, r := range doc.Rows {
		if len(r.DurableMS) != 1 || r.DurableMS[0] <= 0 || r.NewMiB[0] < 16 {
			t.Errorf("row %+v: want one checkpoint that has stored all of the guest's load", r)
		}
	}
}
