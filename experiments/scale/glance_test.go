package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

func TestRun_QuickGlance(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU) // only for what agents report
	r := resulttest.Quick[glanceRow](t, run, "-clusters", "3").Rows[0]
	if r.Clusters != 3 || len(r.CommitMS) != 2 || len(r.ScrapeMS) != 2 || len(r.OverviewMS) != 2 {
		t.Errorf("%+v: want two of each measurement with three clusters", r)
	}
}
