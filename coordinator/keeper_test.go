package coordinator_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// newTimedRig is newRig with a clock that the test advances. It affects nothing but the schedule
// of checkpoints.
func newTimedRig(t *testing.T, nodes ...string) (*rig, *clockwork.FakeClock) {
	l := newRig(t, nodes...)
	clock := clockwork.NewFakeClock()
	l.clock = clock
	return l, clock
}

// scheduled creates and starts a cluster with a schedule in YAML.
func (c *client) scheduled(name, schedule string, guests ...string) {
	c.rig.t.Helper()
	text := append(specOf(name, guests...), "policies:\n  checkpoint: "+schedule+"\n"...)
	if _, err := c.CreateCluster(c.rig.t.Context(), &api.CreateClusterRequest{SpecYaml: text}); err != nil {
		c.rig.t.Fatal(err)
	}
	if _, err := c.startCluster(name); err != nil {
		c.rig.t.Fatal(err)
	}
}

func (c *client) schedule(name string) *api.ScheduleStatus {
	c.rig.t.Helper()
	got, err := c.GetCluster(c.rig.t.Context(), &api.GetClusterRequest{Name: name})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return got.GetSchedule()
}

// awaitLast waits until the newest checkpoint of a cluster is one that began at this time or
// later.
func (c *client) awaitLast(name string, begun time.Time) {
	c.rig.t.Helper()
	c.rig.await("a checkpoint begins at "+begun.String(), func() bool { return c.schedule(name).GetLastUnixNs() >= begun.UnixNano() })
}

// awaitNext lets the time pass until a condition holds that depends on the next checkpoint. When a
// leader first sees that a cluster runs, it takes the next checkpoint within a minute, unless that
// is not due yet. The test cannot know when the leader looks.
func (c *client) awaitNext(clock *clockwork.FakeClock, what string, cond func(*api.ScheduleStatus) bool) {
	c.rig.t.Helper()
	c.rig.await(what, func() bool {
		if cond(c.schedule("web")) {
			return true
		}
		clock.Advance(time.Minute)
		return false
	})
}

func isTaken(s *api.ScheduleStatus) bool { return s.GetLastUnixNs() != 0 }

// interval is that of the clusters in these tests. A cluster's turn in an interval comes up to a
// minute early, so that all clusters have one of their own.
const interval = 10 * time.Minute

func TestKeeper_TakesCheckpointsAndDeletesOldOnes(t *testing.T) {
	l, clock := newTimedRig(t, "n1", "n2")
	c := l.ready(0)
	c.scheduled("web", "{every: 10m, keep: {last: 2}}", "a", "b")
	c.awaitNext(clock, "the first checkpoint", isTaken)
	for range 4 {
		clock.Advance(interval)
		c.awaitLast("web", clock.Now())
	}
	l.await("only the newest two checkpoints are left", func() bool { return len(l.committed("web")) == 2 })
	last := l.committed("web")[1]
	if want := l.lastEpoch("web"); last != want {
		t.Errorf("the newest checkpoint that is left is %d, want %d", last, want)
	}
	if got := c.schedule("web"); got.GetReason() != "" || got.GetIntervalMs() != uint64(interval.Milliseconds()) {
		t.Errorf("schedule: %v", got)
	}
}

// TestKeeper_SparesTheWorkBeforeAStart: if somebody starts a cluster afresh instead of restarting
// it, its next checkpoints do not replace the last one that holds its work.
func TestKeeper_SparesTheWorkBeforeAStart(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: 10m, keep: {last: 1}}", "a")
	c.awaitNext(clock, "the first checkpoint", isTaken)
	work := l.lastEpoch("web")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		last := c.schedule("web").GetLastUnixNs()
		c.awaitNext(clock, "a later checkpoint", func(s *api.ScheduleStatus) bool { return s.GetLastUnixNs() > last })
	}
	c.awaitNext(clock, "old ones are deleted", func(*api.ScheduleStatus) bool { return len(l.committed("web")) == 2 })
	if left := l.committed("web"); left[0] != work {
		t.Errorf("checkpoints %v are left, want %d among them", left, work)
	}
}

// TestKeeper_ShowsFailures: a checkpoint that fails is visible with its reason until the next one
// succeeds, also to the next leader.
func TestKeeper_ShowsFailures(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	first := l.ready(0)
	second := l.standby(1)
	for range 1000 {
		l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "filesystem full"))
	}
	first.scheduled("web", "{every: 10m}", "a")
	first.awaitNext(clock, "two failures", func(s *api.ScheduleStatus) bool {
		return s.GetFailures() >= 2 && strings.Contains(s.GetReason(), "filesystem full")
	})
	l.election.Depose()
	second.awaitNodes()
	if got := second.schedule("web"); got.GetFailures() < 2 || got.GetReason() == "" {
		t.Errorf("the next leader shows %v, want the failures", got)
	}
	l.agents["n1"].Heal()
	second.awaitNext(clock, "a success", isTaken)
	if got := second.schedule("web"); got.GetFailures() != 0 || got.GetReason() != "" {
		t.Errorf("after a success: %v", got)
	}
}

// TestKeeper_ForgetsFailuresAtAStart: new guests do not wait until the pause after the failures of
// those before them is over.
func TestKeeper_ForgetsFailuresAtAStart(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "filesystem full"))
	c.scheduled("web", "{every: 10m}", "a")
	c.awaitNext(clock, "a failure", func(s *api.ScheduleStatus) bool { return s.GetFailures() > 0 })
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	if got := c.schedule("web"); got.GetFailures() != 0 || got.GetReason() != "" {
		t.Errorf("after a start: %v, want no failures", got)
	}
}

// TestKeeper_ShowsMissedCheckpoints: if another operation takes longer than the interval, that is
// visible. When the operation has ended, one checkpoint is taken for all that were missed.
func TestKeeper_ShowsMissedCheckpoints(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: 10m}", "a")
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := c.checkpoint("web")
		return err
	})
	c.awaitNext(clock, "a checkpoint is missed", func(s *api.ScheduleStatus) bool {
		return strings.Contains(s.GetReason(), "missed: the cluster was busy for a whole interval; now in progress: checkpoint")
	})
	close(release)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	c.awaitLast("web", clock.Now())
	if got := c.schedule("web"); got.GetReason() != "" || len(l.committed("web")) != 2 {
		t.Errorf("%d checkpoints, schedule %v; want 2 and no reason", len(l.committed("web")), got)
	}
}

// TestKeeper_GivesWay: no operator's command is refused because of an automatic checkpoint.
func TestKeeper_GivesWay(t *testing.T) {
	for _, tc := range []struct {
		name    string
		command func(*client) error
	}{
		{"checkpoint", func(c *client) error { _, err := c.checkpoint("web"); return err }},
		{"stop", func(c *client) error { _, err := c.stopCluster("web"); return err }},
		{"rollback", func(c *client) error {
			_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
			return err
		}},
		{"delete a checkpoint", func(c *client) error {
			list, err := c.ListCheckpoints(c.rig.t.Context(), &api.ListCheckpointsRequest{Cluster: "web"})
			if err == nil {
				_, err = c.DeleteCheckpoint(c.rig.t.Context(), &api.DeleteCheckpointRequest{Id: list.GetCheckpoints()[0].GetId()})
			}
			return err
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l, clock := newTimedRig(t, "n1")
			c := l.ready(0)
			c.scheduled("web", "{every: 10m}", "a")
			c.awaitNext(clock, "the first checkpoint", isTaken)
			arrived := make(chan struct{})
			l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, nil))
			clock.Advance(interval)
			<-arrived
			if err := tc.command(c); err != nil {
				t.Fatal(err)
			}
			if got := c.schedule("web"); got.GetFailures() != 0 || got.GetReason() != "" {
				t.Errorf("the checkpoint that gave way counts as a failure: %v", got)
			}
		})
	}
}

// TestKeeper_DoesNotGiveWayInVain: commands that change nothing do not abort an automatic checkpoint.
func TestKeeper_DoesNotGiveWayInVain(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: 10m}", "a")
	c.awaitNext(clock, "the first checkpoint", isTaken)
	arrived, release := make(chan struct{}), make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, release))
	clock.Advance(interval)
	<-arrived
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, DryRun: true}); err != nil {
		t.Errorf("dry run: %v", err)
	}
	_, err := c.restart(&api.RestartRequest{Cluster: "web"})
	wantFault(t, err, fault.Busy, "use rollback")
	_, err = c.startCluster("web")
	wantFault(t, err, fault.Busy, "is running")
	_, err = c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: specOf("web", "a")})
	wantFault(t, err, fault.Exists, "web")
	_, err = c.DeleteCluster(t.Context(), &api.DeleteClusterRequest{Name: "web"})
	wantFault(t, err, fault.Busy, "stop it first")
	epoch := l.lastEpoch("web")
	close(release)
	l.await("the checkpoint that was in progress is taken", func() bool { return slices.Contains(l.committed("web"), epoch) })
}

// TestKeeper_NextLeaderContinues: the next leader takes a checkpoint when the first one would
// have taken it, and not before.
func TestKeeper_NextLeaderContinues(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	first := l.ready(0)
	second := l.standby(1)
	first.scheduled("web", "{every: 10m}", "a")
	first.awaitNext(clock, "the first checkpoint", isTaken)
	last, due := first.schedule("web").GetLastUnixNs(), int64(0)
	l.await("the next one is not due yet", func() bool {
		now := first.schedule("web")
		last, due = now.GetLastUnixNs(), now.GetNextUnixNs()
		return due > clock.Now().UnixNano()
	})
	l.election.Depose()
	second.awaitNodes()
	second.awaitNext(clock, "the next checkpoint", func(s *api.ScheduleStatus) bool { return s.GetLastUnixNs() > last })
	if next := second.schedule("web").GetLastUnixNs(); next < due {
		t.Errorf("the next leader took a checkpoint %v early", time.Duration(due-next))
	}
}

// TestKeeper_EndsBeforeTheTerm: a coordinator that is stopped records the end of its automatic
// checkpoint, and leaves nothing to its successor.
func TestKeeper_EndsBeforeTheTerm(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	l.grace = patience
	c := l.ready(0)
	arrived := make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, nil))
	c.scheduled("web", "{every: 10m}", "a")
	c.awaitNext(clock, "the first checkpoint", func(*api.ScheduleStatus) bool {
		select {
		case <-arrived:
			return true
		default:
			return false
		}
	})
	c.stop()
	if left, err := l.store.Operations(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("%v, %v; want no operation", left, err)
	}
}

// TestSetSchedule_OfARunningCluster: a schedule takes effect at once, and a rollback to a
// checkpoint that was taken before the change does not undo it.
func TestSetSchedule_OfARunningCluster(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	before := c.mustCheckpoint("web")
	taken := c.schedule("web").GetLastUnixNs()
	want := spec.Schedule{Every: spec.Interval(interval), MTBF: spec.DefaultMTBF}
	set := func(s *api.CheckpointSchedule) error {
		_, err := c.SetSchedule(t.Context(), &api.SetScheduleRequest{Cluster: "web", Schedule: s})
		return err
	}
	if err := set(want.API()); err != nil {
		t.Fatal(err)
	}
	c.awaitNext(clock, "an automatic checkpoint", func(s *api.ScheduleStatus) bool { return s.GetLastUnixNs() > taken })
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", From: before.GetId(), Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if got, err := spec.ScheduleOf(c.schedule("web").GetSchedule()); err != nil || got != want {
		t.Errorf("after the rollback: schedule %+v, %v; want %+v", got, err, want)
	}
	wantFault(t, set(&api.CheckpointSchedule{Every: "1ms"}), fault.Invalid, `every: "1ms"`)
	if err := set(&api.CheckpointSchedule{Every: "never"}); err != nil {
		t.Fatal(err)
	}
	if got := c.schedule("web"); got.GetNextUnixNs() != 0 {
		t.Errorf("a checkpoint is due at %v, want never", time.Unix(0, got.GetNextUnixNs()))
	}
	if !slices.Contains(l.committed("web"), before.GetEpoch()) {
		t.Error("a checkpoint was deleted, although no rule says so")
	}
}
