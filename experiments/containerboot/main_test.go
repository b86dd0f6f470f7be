package main

import (
	"testing"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_ContainerBoot wants the share of references, which does not depend on time. It takes about 2 minutes.
func TestLong_ContainerBoot(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools)
	r := resulttest.Quick[row](t, run, "-guest-dir", mustrun.GuestDir(t)).Rows[0]
	if len(r.ToBusyBox) != 1 || r.CachedMiB[0] < 50 || r.Referred[0] < 90 || r.Referred[0] > 105 {
		t.Errorf("%+v", r)
	}
}
