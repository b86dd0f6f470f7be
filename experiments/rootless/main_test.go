package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Rootless wants the memory of the job's daemons, which does not depend on time. It takes about 2 minutes.
func TestLong_Rootless(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.FUSE, mustrun.Slurm, mustrun.GuestImage)
	rows := resulttest.Quick[row](t, run, "-guest-dir", mustrun.GuestDir(t), "-configs", "../../configs").Rows
	for i, r := range rows {
		if r.Own[0] <= 0 || r.Installed[0] <= 0 || i >= firstNodePSS && r.Own[0] > 200 {
			t.Errorf("%+v", r)
		}
	}
}
