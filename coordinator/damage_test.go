package coordinator_test

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// wantKept prunes all but the newest intact checkpoint, and fails the test if that deletes c.
func (l *rig) wantKept(c *api.Checkpoint) {
	l.t.Helper()
	plan, err := prune.NewPlan(l.t.Context(), l.repo, prune.Options{Retention: prune.Retention{Last: 1}})
	if err != nil {
		l.t.Fatal(err)
	}
	if _, err := plan.Execute(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
	if left := l.committed(c.GetCluster()); !slices.Contains(left, c.GetEpoch()) {
		l.t.Errorf("prune has deleted %s and kept the epochs %v", c.GetId(), left)
	}
}

// TestRestart_RecordsDamage: a rollback finds damage in its check, a restart when it creates
// the guests. Afterwards, prune must keep the intact checkpoint.
func TestRestart_RecordsDamage(t *testing.T) {
	for name, tc := range map[string]struct{ rollback, from bool }{
		"restart": {}, "restart from": {from: true},
		"rollback": {rollback: true}, "rollback from": {rollback: true, from: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			all := c.taken("web", 2)
			l.damagePacks(all[1])
			if !tc.rollback {
				if _, err := c.stopCluster("web"); err != nil {
					t.Fatal(err)
				}
			}
			req, want := &api.RestartRequest{Cluster: "web", Rollback: tc.rollback}, fault.None
			if tc.from {
				req.From, want = all[1].GetId(), fault.Corrupt
			}
			_, err := c.restart(req)
			wantFault(t, err, want)
			l.wantKept(all[0])
		})
	}
}

func TestRestart_OneBadReadIsNoDamage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	req := &api.RestartRequest{Cluster: "web", From: c.taken("web", 1)[0].GetId(), Rollback: true}
	l.agents["n2"].Inject(coordinatortest.Check, coordinatortest.Refuse(fault.Corrupt, "wrong hash"))
	_, err := c.restart(req)
	wantFault(t, err, fault.Corrupt, "wrong hash")
	if _, err := c.restart(req); err != nil {
		t.Errorf("second rollback to the intact checkpoint: %v", err)
	}
}

func TestRestart_ACheckpointThatIsDeletedMeanwhileIsNoDamage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	first := c.taken("web", 2)[0]
	l.agents["n2"].Inject(coordinatortest.Check, func(ctx context.Context, _ func() error) error {
		r, err := repository.Open(ctx, l.repoConfig())
		if err == nil {
			err = r.Bury(ctx, manifest.Round{Cluster: "web", Epoch: first.GetEpoch()})
		}
		return cmp.Or(err, fault.New(fault.Corrupt, "a pack is missing"))
	})
	_, err := c.restart(&api.RestartRequest{Cluster: "web", From: first.GetId(), Rollback: true})
	wantFault(t, err, fault.NotFound, "deleted while it was read")
}

func TestRestart_WarnsOfUnrecordedDamage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	damaged := c.taken("web", 2)[1]
	l.damagePacks(damaged)
	l.readOnly(syscall.EROFS)
	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	if want := "checkpoints verify " + damaged.GetId(); err != nil || !strings.Contains(strings.Join(report.GetWarnings(), "\n"), want) {
		t.Errorf("rollback: %v, %v; want a warning with %q", report, err, want)
	}
}
