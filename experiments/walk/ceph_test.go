package main

import (
	"os"
	"strings"
	"testing"

	"fermata/experiments/internal/cephfs"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/tally"
	"fermata/experiments/walk/internal/walker"
	"fermata/protocol/mustrun"
)

// mostRequests limits what a checkpoint or a restart of two nodes asks of the metadata server.
const mostRequests = 150

func onCeph(t *testing.T) walker.Config {
	mustrun.Need(t, mustrun.Ceph)
	cfg := prepared(t, "-ceph").Config
	cfg.Settings = plan.Settings{
		Nodes: []plan.Memory{plan.Shared, plan.Shared}, CaptureMiB: 64, Compression: "s2", Guests: 2, GuestMiB: 32,
		Disks: []plan.Disk{plan.Empty},
	}
	return cfg
}

// drill runs a drill on a new installation. After a failure, the logs outlast the test.
func drill(t *testing.T, cfg walker.Config, d walker.Drill) tally.Tally {
	dir, err := os.MkdirTemp("", "walk-ceph-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("logs:", dir)
		} else if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	cfg.Dir, cfg.Drill = dir, d
	out, err := walkIn(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	return out.Tally
}

func wantFewRequests(t *testing.T, cfg walker.Config) {
	seen := drill(t, cfg, walker.CountRequests).Seen
	for _, row := range []string{walker.CheckpointRequests, walker.RestartRequests} {
		if got := cephfs.Requests(seen[row]); got.Total() == 0 || got.Total() > mostRequests {
			t.Errorf("%s: %v, want 1 to %d; ceph/mds.a.log names each", row, got, mostRequests)
		}
	}
}

// TestLong_CephRequests is the count of TestLong_Ceph alone. It takes about 1 minute.
func TestLong_CephRequests(t *testing.T) { wantFewRequests(t, onCeph(t)) }

// TestLong_Ceph checkpoints, restarts and prunes through the faults of a real file system. It takes about 4 minutes.
func TestLong_Ceph(t *testing.T) {
	cfg := onCeph(t)
	t.Run(string(walker.CountRequests), func(t *testing.T) { wantFewRequests(t, cfg) })
	for _, d := range []walker.Drill{walker.FrozenServer, walker.KilledServer, walker.EvictedClient, walker.OverQuota} {
		t.Run(string(d), func(t *testing.T) {
			t.Parallel() // they mostly wait
			drill(t, cfg, d)
		})
	}
}

// TestLong_WalkCeph takes up to 100 steps with each of three seeds. It takes about 13 minutes.
func TestLong_WalkCeph(t *testing.T) {
	needInstallation(t)
	mustrun.Need(t, mustrun.Ceph)
	args := strings.Fields("-ceph -seed 35 -seeds 3 -steps 100 -parallel 3 -keep-going -for 11m -at-least 25 -slow 2")
	if err := run(t.Context(), args, t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}
