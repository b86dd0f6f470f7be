package main

import (
	"os"
	"testing"

	"fermata/experiments/internal/cephfs"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/walker"
	"fermata/protocol/mustrun"
)

// Limits of the requests that reach the metadata server, for two nodes with a guest each.
const (
	mostForCheckpoint = 150
	mostForRestart    = 150
)

// drillCeph runs drills on two nodes, and checks the requests that the first one counts. After a failure, the logs
// outlast the test; that of the metadata server names each request.
func drillCeph(t *testing.T, drills ...walker.Drill) {
	mustrun.Need(t, mustrun.Ceph)
	cfg := prepared(t, "-ceph").Config
	cfg.Drills = append([]walker.Drill{walker.CountRequests}, drills...)
	cfg.Settings = plan.Settings{
		Nodes: []plan.Memory{plan.Shared, plan.Shared}, CaptureMiB: 64, Compression: "s2", Guests: 2, GuestMiB: 32,
		Disks: []plan.Disk{plan.Empty},
	}
	var err error
	if cfg.Dir, err = os.MkdirTemp("", "walk-ceph-"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("logs:", cfg.Dir)
		} else if err := os.RemoveAll(cfg.Dir); err != nil {
			t.Error(err)
		}
	})
	out, err := walkIn(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Errorf("found %v, %v", out.Finding, err)
	}
	limits := map[string]int{walker.CheckpointRequests: mostForCheckpoint, walker.RestartRequests: mostForRestart}
	for row, most := range limits {
		if got := cephfs.Requests(out.Tally.Seen[row]); got.Total() == 0 || got.Total() > most {
			t.Errorf("%s: %v, want 1 to %d", row, got, most)
		}
	}
}

// TestLong_CephRequests only counts. It takes about 1 minute.
func TestLong_CephRequests(t *testing.T) { drillCeph(t) }

// TestLong_Ceph checkpoints, restarts and prunes through the faults of a real file system. It takes about 6 minutes.
func TestLong_Ceph(t *testing.T) {
	drillCeph(t, walker.FrozenServer, walker.KilledServer, walker.EvictedClient, walker.OverQuota)
}
