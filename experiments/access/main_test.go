package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestRun_Quick copies a file into and out of one guest of each arm, and runs a command there.
func TestRun_Quick(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.SSH, mustrun.Site, mustrun.Tools)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t))
	for _, r := range doc.Rows {
		if len(r.FermataS) != 1 || len(r.OpenSSHS) != 1 {
			t.Errorf("%+v: want one time for each arm", r)
		}
	}
}
