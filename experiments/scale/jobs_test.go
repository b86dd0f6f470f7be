package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

func TestRun_QuickJobs(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU) // only for its version in the result
	r := resulttest.Quick[jobsRow](t, run, "-jobs", "4").Rows[0]
	if len(r.StartS) != 4 || len(r.DeletedS) != 4 || r.PeakMiB == 0 {
		t.Errorf("%+v: want four jobs that have started and were deleted", r)
	}
}
