package coordinator_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/spec"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func (c *client) branch(from *api.Checkpoint, name string) (*api.RestartReport, error) {
	event, err := follow(c.Branch(c.rig.t.Context(), &api.BranchRequest{CheckpointId: from.GetId(), Name: name}))
	return event.GetRestart(), err
}

func (c *client) mustBranch(from *api.Checkpoint, name string) {
	c.rig.t.Helper()
	if report, err := c.branch(from, name); err != nil || report.GetCheckpointId() != from.GetId() {
		c.rig.t.Fatalf("branch %s of %s: %v, %v", name, from.GetId(), report, err)
	}
}

func (l *rig) openRepository() *repository.Repository {
	l.t.Helper()
	repo, err := repository.Open(l.t.Context(), l.repoConfig())
	if err != nil {
		l.t.Fatal(err)
	}
	return repo
}

func TestBranch_RunsBesideItsOriginal(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	all := c.taken("web", 2)
	epoch := l.agents["n1"].Epoch("web")
	c.mustBranch(all[0], "trial")
	l.wantFirst("trial", 1)
	l.wantFirst("web", 2)
	if l.agents["n1"].Epoch("web") != epoch || l.runningGuests("web") != 2 || l.runningGuests("trial") != 2 {
		t.Errorf("guests %v and %v, want the original untouched and the branch running", l.guests("web"), l.guests("trial"))
	}
	// Retention would take the newer checkpoint of the original for one that a rollback has left.
	if left, err := l.openRepository().Rollbacks("web"); err != nil || len(left) != 0 {
		t.Errorf("rollbacks of the original: %v, %v", left, err)
	}

	l.touch("trial", "a", 7)
	c.mustCheckpoint("trial")
	for _, cp := range all {
		if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: cp.GetId()}); err != nil {
			t.Fatal(err)
		}
	}
	l.touch("trial", "a", 8)
	if _, err := c.restart(&api.RestartRequest{Cluster: "trial", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	l.wantFirst("trial", 7)
	l.wantFirst("web", 2)
}

func TestBranch_HasNoAutomaticPolicies(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	hourly := spec.Schedule{Every: spec.Interval(time.Hour)}
	if _, err := c.SetSchedule(t.Context(), &api.SetScheduleRequest{Cluster: "web", Schedule: hourly.API()}); err != nil {
		t.Fatal(err)
	}
	c.mustBranch(c.mustCheckpoint("web"), "trial")
	shown, err := c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "trial"})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := spec.ScheduleOf(shown.GetSchedule().GetSchedule()); err != nil || got.Every != spec.Never {
		t.Errorf("schedule %+v, %v; want none", got, err)
	}
}

func TestBranch_TakesNoNameThatHasSomethingToLose(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	from := c.taken("web", 1)[0]
	c.create("other", "x")
	c.mustBranch(from, "runs")
	c.mustBranch(from, "saved")
	c.mustCheckpoint("saved")
	if _, err := c.stopCluster("saved"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]struct {
		class fault.Class
		text  string
	}{
		"web":        {fault.Invalid, "another name than its original"},
		"runs":       {fault.Exists, "is running"},
		"saved":      {fault.Exists, "has checkpoints"},
		"other":      {fault.Exists, "has another specification"},
		"job-1000-x": {fault.Invalid, "reserved"},
		"../x":       {fault.Invalid, "../x"},
	} {
		_, err := c.branch(from, name)
		wantFault(t, err, want.class, want.text)
	}
	_, err := c.branch(&api.Checkpoint{Id: "web@99"}, "new")
	wantFault(t, err, fault.NotFound, "web@99")
	if strings.Count(err.Error(), "checkpoint web@99") > 1 {
		t.Errorf("%q names the checkpoint twice", err)
	}

	l.touch("runs", "a", 9)
	if _, err := c.stopCluster("runs"); err != nil {
		t.Fatal(err)
	}
	c.mustBranch(from, "runs")
	l.wantFirst("runs", 1)
}

func TestBranch_ThatFailsLeavesNothing(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	from := c.taken("web", 1)[0]
	l.refuseAt(coordinatortest.Create, fault.NoSpace, "no room", "n1", "n2")
	_, err := c.branch(from, "trial")
	wantFault(t, err, fault.NoSpace, "no room")
	_, err = c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "trial"})
	wantFault(t, err, fault.NotFound)
	report, err := prune.Sweep(t.Context(), l.openRepository())
	if err != nil || len(report.InFlight) != 0 || len(l.guests("trial")) != 0 || l.runningGuests("web") != 2 {
		t.Errorf("holds %v, %v; guests %v and %v", report.InFlight, err, l.guests("trial"), l.guests("web"))
	}
}

// The branch's hold keeps the packs, although it is not named after the checkpoint's cluster.
func TestBranch_HoldsItsCheckpoint(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	from := c.taken("web", 1)[0]
	goOn := make(chan struct{})
	ended := l.park("n2", coordinatortest.Create, goOn, func() error {
		_, err := c.branch(from, "trial")
		return err
	})
	_, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: from.GetId()})
	wantFault(t, err, fault.Busy, "branch of "+from.GetId())
	if _, err := prune.Delete(t.Context(), l.openRepository(), "web", from.GetEpoch()); err != nil {
		t.Fatal(err)
	}
	close(goOn)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(l.memory("trial", "b"), l.memory("web", "b")) {
		t.Error("the memory of guest b differs from the checkpoint")
	}
}

func TestBranch_IsCompletedByTheNextLeader(t *testing.T) {
	calls := map[string]coordinatortest.Call{"create": coordinatortest.Create, "release": coordinatortest.Release}
	for name, at := range calls {
		t.Run(name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			first := l.ready(0)
			all := first.taken("web", 2)
			second := l.standby(1)
			ended := l.park("n2", at, make(chan struct{}), func() error {
				_, err := first.branch(all[0], "trial")
				return err
			})
			l.election.Depose()
			wantFault(t, <-ended, fault.Unknown)
			l.settled()
			second.wantState("trial", up, "")
			l.wantFirst("trial", 1)
			l.wantFirst("web", 2)
			if got := l.committed("web"); !slices.Equal(got, []uint64{all[0].GetEpoch(), all[1].GetEpoch()}) {
				t.Errorf("the original has the checkpoints %v", got)
			}
		})
	}
}
