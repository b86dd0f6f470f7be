package main

import (
	"context"
	"io"
	"slices"
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Rootless wants the peak memory of the job's daemons within its goal. It takes about 2 minutes.
func TestLong_Rootless(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.FUSE, mustrun.Slurm, mustrun.GuestImage)
	inSites := func(ctx context.Context, args []string, stdout, stderr io.Writer) error {
		at := slices.Index(args, "--dir") // a site chooses its own
		return run(ctx, slices.Delete(args, at, at+2), stdout, stderr)
	}
	rows := resulttest.Quick[row](t, inSites, "-guest-dir", mustrun.GuestDir(t), "-configs", "../../configs").Rows
	for i, r := range rows {
		t.Logf("%s: own %s, installed %s", r.Figure, r.Own, r.Installed)
		if r.Own[0] <= 0 || r.Installed[0] <= 0 || i >= firstNodePSS && r.Own[0] > 200 {
			t.Errorf("%+v", r)
		}
	}
}
