package coordinator_test

import (
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/imageio/prune"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// packFiles counts the files in the store of packs whose names match a pattern.
func (l *rig) packFiles(pattern string) int {
	found, err := filepath.Glob(filepath.Join(l.repoDir(), "packs", "*", pattern))
	if err != nil {
		l.t.Fatal(err)
	}
	return len(found)
}

// TestRetention_RunsBesideRounds: on a busy site, some cluster is always taking a checkpoint. These checkpoints
// are also an operator's, in a cluster without an interval.
func TestRetention_RunsBesideRounds(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: never, keep: {last: 2}}", "a")
	c.running("db", "a")
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := c.checkpoint("db")
		return err
	})
	var newest *api.Checkpoint
	for i := range byte(5) {
		l.touch("web", "a", i+1)
		newest = c.mustCheckpoint("web")
	}
	l.await("two checkpoints are left", func() bool { return len(l.committed("web")) == 2 })
	l.await("the sweep waits for the round", func() bool { return l.packFiles("*.condemned.*") > 0 })
	if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: newest.GetId()}); err != nil {
		t.Errorf("an operator's deletion beside the round: %v", err)
	}
	close(release)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	l.awaitNoGarbage()
	if reason := c.schedule("web").GetReason(); reason != "" {
		t.Errorf("the schedule reports %q", reason)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	l.wantFirst("web", 4)
}

// TestRetention_SweepsBetweenTheRoundsOfOldAgents: those fail if a pack that they need is condemned.
func TestRetention_SweepsBetweenTheRoundsOfOldAgents(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: never, keep: {last: 1}}", "a")
	c.running("db", "a")
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := c.checkpoint("db")
		return err
	})
	old := &api.RegisterRequest{Node: &api.NodeInfo{Name: "old", Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:1"}}
	old.Node.Features = slices.DeleteFunc(api.Features(), func(f string) bool { return f == api.FeatureTakeBack })
	for i := range byte(5) {
		if _, err := c.registry.Register(t.Context(), old); err != nil {
			t.Fatal(err)
		}
		l.touch("web", "a", i+1)
		c.mustCheckpoint("web")
		l.await("one checkpoint is left", func() bool { return len(l.committed("web")) == 1 })
	}
	if n := l.packFiles("*.condemned.*"); n > 0 {
		t.Errorf("%d packs were condemned during a round", n)
	}
	close(release)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	l.awaitNoGarbage()
}

func (l *rig) awaitNoGarbage() {
	l.t.Helper()
	l.await("no garbage is left", func() bool {
		plan, err := prune.NewPlan(l.t.Context(), l.repo, prune.Options{})
		return err == nil && plan.GarbagePacks == 0 && l.packFiles("*.condemned.*") == 0
	})
}

func TestRetention_RespectsARollback(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	all := c.taken("web", 4)
	good := all[0].GetEpoch()
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, From: all[0].GetId()}); err != nil {
		t.Fatal(err)
	}
	if _, err := prune.Expire(t.Context(), l.repo, prune.Options{Retention: prune.Retention{Last: 2}}); err != nil {
		t.Fatal(err)
	}
	if left := l.committed("web"); len(left) != 3 || left[0] != good {
		t.Fatalf("a prune without the coordinator leaves %v, want %d and the last two", left, good)
	}
	keepOne := &api.CheckpointSchedule{Every: "never", Keep: &api.Retention{Last: 1}}
	if _, err := c.SetSchedule(t.Context(), &api.SetScheduleRequest{Cluster: "web", Schedule: keepOne}); err != nil {
		t.Fatal(err)
	}
	want := []uint64{good, all[3].GetEpoch(), c.mustCheckpoint("web").GetEpoch()}
	l.await("old ones are deleted", func() bool { return len(l.committed("web")) <= len(want) })
	if left := l.committed("web"); !slices.Equal(left, want) {
		t.Errorf("the keeper leaves %v, want %v", left, want)
	}
}

func TestRestart_DryRunReadsEveryPage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	taken := c.taken("web", 1)[0]
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	l.damagePacks(taken)
	_, err := c.restart(&api.RestartRequest{Cluster: "web", DryRun: true})
	wantFault(t, err, fault.Corrupt, "web@")
}

// steppingClock is a clock whose time of day can be changed without effect on its timers.
type steppingClock struct {
	*clockwork.FakeClock
	ahead atomic.Int64
}

func (c *steppingClock) Now() time.Time { return c.FakeClock.Now().Add(time.Duration(c.ahead.Load())) }

func (c *steppingClock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }

func (c *steppingClock) Until(t time.Time) time.Duration { return t.Sub(c.Now()) }

func TestKeeper_ContinuesAfterTheClockWasSetBack(t *testing.T) {
	l := newRig(t, "n1")
	clock := &steppingClock{FakeClock: clockwork.NewFakeClock()}
	clock.ahead.Store(int64(10 * 365 * 24 * time.Hour))
	l.clock = clock
	c := l.ready(0)
	c.scheduled("web", "{every: 10m, keep: {last: 1}}", "a")
	c.awaitNext(clock.FakeClock, "the first checkpoint", isTaken)
	clock.ahead.Store(0)
	before := l.lastEpoch("web")
	c.awaitNext(clock.FakeClock, "later checkpoints replace it", func(s *api.ScheduleStatus) bool {
		left := l.committed("web")
		return len(left) > 0 && left[0] > before+1 && !strings.Contains(s.GetReason(), "cannot")
	})
}

func TestScrub_ContinuesAfterTheClockWasSetBack(t *testing.T) {
	l := newRig(t, "n1")
	clock := &steppingClock{FakeClock: clockwork.NewFakeClock()}
	clock.ahead.Store(int64(10 * 365 * 24 * time.Hour))
	l.clock = clock
	l.change = func(cfg *coordinator.Config) { cfg.Verify.Every = time.Hour }
	c := l.ready(0)
	c.awaitEvents("scrub-done", 1)
	clock.ahead.Store(0)
	l.await("another verification", func() bool {
		clock.Advance(time.Hour)
		return len(c.events("scrub-done")) > 1
	})
}

// Release 32f69e7 deleted checkpoints only after automatic ones, and its records have neither field.
func TestRetention_KeepsTheMeaningOfEarlierRules(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	log := &logBook{}
	c := l.ready(0)
	for _, name := range []string{"web", "later"} {
		c.scheduled(name, "{every: never, keep: {last: 1}}", "a")
	}
	c.stop()
	fence := l.election.Usurp()
	for _, name := range []string{"web", "later"} {
		err := l.store.UpdateCluster(t.Context(), fence, name, func(c *store.Cluster) error {
			c.Retention, c.StandardDevices = "", name == "later" // which 78b78aa6 has created
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	l.change = func(cfg *coordinator.Config) { cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: log}) }
	c = l.ready(0)
	take := func(name string) {
		clock.Advance(time.Second)
		c.mustCheckpoint(name)
	}
	set := func(every string, last uint32) {
		plan := &api.CheckpointSchedule{Every: every, Keep: &api.Retention{Last: last}}
		if _, err := c.SetSchedule(t.Context(), &api.SetScheduleRequest{Cluster: "web", Schedule: plan}); err != nil {
			t.Fatal(err)
		}
	}
	leaves := func(what, name string, n int) { // a deletion that has given way needs time to pass
		c.awaitNext(clock, what, func(*api.ScheduleStatus) bool { return len(l.committed(name)) == n })
	}
	for range 3 {
		set("never", 1) // the same rules again
		take("web")
		take("later")
	}
	leaves("the later cluster keeps one", "later", 1)
	l.await("the keeper says why it deletes none", func() bool { return log.says("no checkpoint is deleted", "web") })
	if left := l.committed("web"); len(left) != 3 || !c.schedule("web").GetKeepAfterAutomaticOnly() {
		t.Fatalf("manual checkpoints leave %v, with the schedule %v", left, c.schedule("web"))
	}

	set("10m", 1)
	leaves("an automatic checkpoint deletes them", "web", 1)
	set("never", 2)
	take("web")
	take("web")
	leaves("new rules apply after manual checkpoints", "web", 2)
	if c.schedule("web").GetKeepAfterAutomaticOnly() {
		t.Error("new rules are shown as those of an earlier release")
	}
}

func TestRetention_DoubtsTheRulesInACheckpoint(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: never, keep: {last: 1}}", "a")
	c.mustCheckpoint("web")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.DeleteCluster(t.Context(), &api.DeleteClusterRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web"}); err != nil {
		t.Fatal(err)
	}
	if got := c.schedule("web"); !got.GetKeepAfterAutomaticOnly() {
		t.Errorf("schedule: %v", got)
	}
}
