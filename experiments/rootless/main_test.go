package main

import (
	"context"
	"io"
	"slices"
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// setAsideMiB is what docs/without-root.md says that the daemons take of a job with 1 GiB on each node.
const setAsideMiB = 200 + 1024*8/100

// TestLong_Rootless wants the job's daemons to fit into the memory that is set aside for them. Their peak varies from
// run to run, so the tighter goal is left to the experiment on a quiet machine. It takes about 2 minutes.
func TestLong_Rootless(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.FUSE, mustrun.Slurm, mustrun.GuestImage)
	inSites := func(ctx context.Context, args []string, stdout, stderr io.Writer) error {
		at := slices.Index(args, "--dir") // a site chooses its own
		return run(ctx, slices.Delete(args, at, at+2), stdout, stderr)
	}
	rows := resulttest.Quick[row](t, inSites, "-guest-dir", mustrun.GuestDir(t), "-configs", "../../configs").Rows
	for i, r := range rows {
		t.Logf("%s: own %s, installed %s", r.Figure, r.Own, r.Installed)
		if r.Own[0] <= 0 || r.Installed[0] <= 0 || i >= firstNodePSS && r.Own[0] > setAsideMiB {
			t.Errorf("%+v", r)
		}
	}
}
