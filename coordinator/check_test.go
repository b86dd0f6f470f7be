package coordinator_test

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestRestart_ChecksBeforeItEndsGuests: whatever would make a rollback fail must be found
// while the old guests run, and also by a dry run.
func TestRestart_ChecksBeforeItEndsGuests(t *testing.T) {
	for _, tc := range []struct {
		name  string
		spoil func(*rig, *api.Checkpoint)
		class fault.Class
		text  string
	}{
		{"no epoch is left", func(l *rig, _ *api.Checkpoint) { l.useLastEpoch("web") }, fault.Invalid, "choose an epoch"},
		{"the nodes have another machine", func(l *rig, _ *api.Checkpoint) {
			l.refuse(fault.Mismatch, "saved by 10.0, here the older 7.2", "n1", "n2")
		}, fault.Mismatch, "check-guests on node n1"},
		{"a pack is gone", func(l *rig, c *api.Checkpoint) { l.removePacks(c) }, fault.Corrupt, "web@"},
		{"bytes are damaged", func(l *rig, c *api.Checkpoint) { l.damagePacks(c) }, fault.Corrupt, "web@"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			taken := c.taken("web", 1)[0]
			l.touch("web", "a", 7)
			tc.spoil(l, taken)
			for _, dry := range []bool{true, false} {
				_, err := c.restart(&api.RestartRequest{Cluster: "web", From: taken.GetId(), Rollback: true, DryRun: dry})
				wantFault(t, err, tc.class, tc.text)
			}
			if n := l.runningGuests("web"); n != 2 {
				t.Errorf("%d guests run, want the 2 old ones", n)
			}
			l.wantFirst("web", 7)
			for name, a := range l.agents {
				if n := a.Calls(coordinatortest.Destroy); n != 1 {
					t.Errorf("%d calls to end guests on %s, want only the one of the start", n, name)
				}
			}
			c.wantState("web", up, "")
		})
	}
}

// useLastEpoch adds an outcome record for an epoch larger than any allowed one.
func (l *rig) useLastEpoch(cluster string) {
	l.t.Helper()
	dir := filepath.Join(l.repoDir(), "clusters", cluster)
	names, err := os.ReadDir(dir)
	if err != nil {
		l.t.Fatal(err)
	}
	record, err := os.ReadFile(filepath.Join(dir, names[0].Name()))
	if err != nil {
		l.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "10000000000000000000.outcome"), record, 0o600); err != nil {
		l.t.Fatal(err)
	}
}

// A start that all nodes would refuse must leave no trace.
func TestStart_ChecksFirst(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.create("web", "a", "b")
	l.refuse(fault.Invalid, "no kernel", "n1", "n2")
	_, err := c.startCluster("web")
	wantFault(t, err, fault.Invalid, "check-guests on node n1: no kernel (likewise on n2)")
	c.wantState("web", stopped, "")
	if n := l.agents["n1"].Calls(coordinatortest.Create) + l.agents["n1"].Calls(coordinatortest.Destroy); n != 0 {
		t.Errorf("n1 got %d calls that change something, want none", n)
	}
}
