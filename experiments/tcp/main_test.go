package main

import (
	"io"
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_TCP runs the arms that the goals compare for a short time.
// It takes about 2 minutes.
func TestLong_TCP(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "-arms", "taps,default,bare-default,other-bare-default",
		"-guest-dir", mustrun.GuestDir(t))
	for _, r := range doc.Rows {
		if len(r.MBPerS) != 1 || r.MBPerS[0] <= 0 || r.RoundTripUS.Median() <= 0 {
			t.Errorf("row %+v", r)
		}
	}
	if len(doc.Rows) != 4 || len(doc.Goals) < 4 {
		t.Errorf("%d rows and %d goals, want 4 and at least 4", len(doc.Rows), len(doc.Goals))
	}
	doc = resulttest.Quick[row](t, run, "-arms", "bare-vxlan,bare-kernel,pause-default,pause-kernel", "-every", "1s",
		"-guest-dir", mustrun.GuestDir(t))
	if len(doc.Goals) != 3 {
		t.Errorf("goals %+v, want those of throughput, round trip and pause", doc.Goals)
	}
}

func TestParseOptions_RefusesNonsense(t *testing.T) {
	for _, args := range [][]string{
		{"-n", "0"}, {"-length", "0s"}, {"-length", "1m"}, {"-arms", "taps,"}, {"-arms", "tap"}, {"more"},
		{"-arms", "other-taps"}, {"-arms", "bare-"}, {"-arms", "bare-other-default"},
		{"-arms", "pause-vxlan"}, {"-arms", "bare-pause-kernel"}, {"-every", "-1s"},
	} {
		if _, err := parseOptions(args, io.Discard); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}
