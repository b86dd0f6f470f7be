package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/transfer"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

func TestCheckpoint_ReportsAndIsListedTheSame(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b", "c")
	l.agents["n1"].Frames("web", l.agents["n1"].Guests("web")[0], 3)
	done := c.mustCheckpoint("web")
	if done.GetId() == "" || done.GetCluster() != "web" || done.GetLabel() != "test" || !done.GetChannelsRecorded() ||
		done.GetRawBytes() != 3*coordinatortest.MemoryBytes || done.GetNonZeroBytes() == 0 || done.GetFramesRecorded() != 3 ||
		done.GetNewBytes() < coordinatortest.UniqueBytes(3) || done.GetStoredBytes() == 0 || len(done.GetGuests()) != 3 ||
		done.GetResumedUs() == 0 || done.GetDurableUs() <= done.GetResumedUs() || done.GetQemuVersion() != "7.2.22" {
		t.Errorf("checkpoint: %v", done)
	}
	done.DurableUs, done.CommitUs = done.GetDurableUs()-done.GetCommitUs(), 0 // no manifest can know its own commit
	for _, id := range []string{done.GetId()} {
		shown, err := c.GetCheckpoint(t.Context(), &api.GetCheckpointRequest{Id: id})
		if err != nil {
			t.Fatal(err)
		}
		if shown.GetUniqueBytes() != coordinatortest.UniqueBytes(3) {
			t.Errorf("the checkpoint is shown with %d distinct bytes, want %d", shown.GetUniqueBytes(), coordinatortest.UniqueBytes(3))
		}
		if !bytes.Contains(shown.GetSpecYaml(), []byte("name: web")) {
			t.Errorf("the checkpoint is shown with the specification %q", shown.GetSpecYaml())
		}
		shown.UniqueBytes, shown.SpecYaml = 0, nil
		if diff := cmp.Diff(done, shown, protocmp.Transform()); diff != "" {
			t.Errorf("shown again (-taken +shown):\n%s", diff)
		}
	}
	again := c.mustCheckpoint("web")
	if again.GetEpoch() <= done.GetEpoch() {
		t.Errorf("epoch %d after %d, want a newer one", again.GetEpoch(), done.GetEpoch())
	}
	again.DurableUs, again.CommitUs = again.GetDurableUs()-again.GetCommitUs(), 0
	list, err := c.ListCheckpoints(t.Context(), &api.ListCheckpointsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]*api.Checkpoint{done, again}, list.GetCheckpoints(), protocmp.Transform()); diff != "" {
		t.Errorf("list (-want +got):\n%s", diff)
	}
	for _, a := range l.agents {
		if committed, reported := a.Outcome("web", done.GetEpoch()); !committed || !reported {
			t.Errorf("an agent got an outcome: %v, committed: %v; want both", reported, committed)
		}
	}
	e, err := follow(c.VerifyCheckpoint(t.Context(), &api.VerifyCheckpointRequest{Id: done.GetId()}))
	if err != nil || e.GetVerify().GetBytes() == 0 || len(e.GetVerify().GetDamage()) != 0 {
		t.Errorf("verify: %v, %v", e, err)
	}
	if ops, err := l.store.Operations(t.Context()); err != nil || len(ops) != 0 {
		t.Errorf("operations %v are left, error %v; want none", ops, err)
	}
}

// Whatever fails in a round, nothing may be committed, every node that knows the round must
// get its outcome, and the guests must keep running. The error must name the node, the step
// and the reason, with the right class. The next round must commit.
func TestCheckpoint_FailureAborts(t *testing.T) {
	for _, tc := range []struct {
		name  string
		call  coordinatortest.Call
		fault coordinatortest.Fault
		class fault.Class
		texts []string
	}{
		{"prepare refused", coordinatortest.Prepare, coordinatortest.Refuse(fault.NoSpace, "no room for copies"), fault.NoSpace, []string{"node n2", "prepare", "no room for copies"}},
		{"prepare hangs", coordinatortest.Prepare, coordinatortest.Hang(), fault.Deadline, []string{"prepare", "n2"}},
		{"cut refused", coordinatortest.Cut, coordinatortest.Refuse(fault.Deadline, "guest b did not stop"), fault.Deadline, []string{"node n2", "cut", "guest b did not stop"}},
		{"cut done, then silence", coordinatortest.Cut, coordinatortest.HangAfter(), fault.Deadline, []string{"cut", "n2"}},
		{"persist refused", coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "filesystem full"), fault.NoSpace, []string{"node n2", "persist", "filesystem full"}},
		{"persist hangs", coordinatortest.Persist, coordinatortest.Hang(), fault.Deadline, []string{"n2", "persist", "no progress"}},
		{"persist done, then silence", coordinatortest.Persist, coordinatortest.HangAfter(), fault.Deadline, []string{"n2", "persist", "no progress"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			l.timeouts = quickFor(tc.call)
			c := l.ready(0)
			c.create("web", "a", "b")
			// The pause budget is part of a cut's patience.
			c.mustStartWithPause("web", "50ms")
			for range 3 { // a call without an answer is repeated
				l.agents["n2"].Inject(tc.call, tc.fault)
			}
			_, err := c.checkpoint("web")
			l.agents["n2"].Heal()
			wantFault(t, err, tc.class, tc.texts...)
			if got := l.committed("web"); len(got) != 0 {
				t.Errorf("epochs %v are committed, want none", got)
			}
			for name, a := range l.agents {
				if committed, reported := a.Outcome("web", l.lastEpoch("web")); committed || !reported {
					t.Errorf("%s got an outcome: %v, committed: %v; want an abort", name, reported, committed)
				}
			}
			l.awaitOutcome("web", l.lastEpoch("web"), repository.OutcomeAborted)
			if l.runningGuests("web") != 2 {
				t.Errorf("%d guests run, want 2", l.runningGuests("web"))
			}
			c.mustCheckpoint("web")
		})
	}
}

// TestCheckpoint_PointsTooFarApart: if the cuts of the guests are further apart than the
// specification allows, the checkpoint must fail, unless all guests were paused at the same
// time.
func TestCheckpoint_PointsTooFarApart(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.create("web", "a", "b")
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	c.mustCheckpoint("web")
	l.agents["n2"].SetAhead(6 * time.Second) // the default budget is 5 s
	_, err := c.checkpoint("web")
	wantFault(t, err, fault.Deadline, "skew_budget")
	l.awaitOutcome("web", l.lastEpoch("web"), repository.OutcomeAborted)
	if l.runningGuests("web") != 2 {
		t.Errorf("%d guests run, want 2", l.runningGuests("web"))
	}
	if _, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", Cut: api.CutOf(round.CutBarrier).Enum()})); err != nil {
		t.Errorf("checkpoint with a barrier: %v", err)
	}
	l.agents["n2"].SetAhead(4 * time.Second)
	c.mustCheckpoint("web")
}

// mustStartWithPause creates the cluster again with this pause budget, and starts it.
func (c *client) mustStartWithPause(name, budget string) {
	c.rig.t.Helper()
	ctx := c.rig.t.Context()
	got, err := c.GetCluster(ctx, &api.GetClusterRequest{Name: name})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	if _, err := c.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: name}); err != nil {
		c.rig.t.Fatal(err)
	}
	yaml := bytes.Replace(got.GetSpecYaml(), []byte("pause_budget: 10s"), []byte("pause_budget: "+budget), 1)
	if _, err := c.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: yaml}); err != nil {
		c.rig.t.Fatal(err)
	}
	if _, err := c.startCluster(name); err != nil {
		c.rig.t.Fatal(err)
	}
}

// awaitOutcome waits until the repository holds this outcome of an epoch. An abort is
// recorded after the round has ended.
func (l *rig) awaitOutcome(cluster string, epoch uint64, want repository.Outcome) {
	l.t.Helper()
	l.await(fmt.Sprintf("%s@%d to be %s", cluster, epoch, want), func() bool {
		got, err := l.repo.Outcome(l.t.Context(), cluster, epoch)
		return err == nil && got == want
	})
}

// lastEpoch returns the cluster's last epoch in the store.
func (l *rig) lastEpoch(name string) uint64 {
	l.t.Helper()
	c, err := l.store.Cluster(l.t.Context(), name)
	if err != nil {
		l.t.Fatal(err)
	}
	return c.Epoch
}

func TestCheckpoint_LostAnswersDoNotMatter(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	for _, call := range []coordinatortest.Call{coordinatortest.Prepare, coordinatortest.Cut, coordinatortest.Persist, coordinatortest.Finish} {
		l.agents["n1"].Inject(call, coordinatortest.LoseAnswer())
		l.agents["n2"].Inject(call, coordinatortest.LoseRequest())
	}
	done := c.mustCheckpoint("web")
	for name, a := range l.agents {
		if committed, reported := a.Outcome("web", done.GetEpoch()); !committed || !reported {
			t.Errorf("%s got an outcome: %v, committed: %v; want both", name, reported, committed)
		}
	}
}

func TestCheckpoint_FinishThatHangsChangesNothing(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.timeouts = quick()
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n2"].Inject(coordinatortest.Finish, coordinatortest.Hang())
	done := c.mustCheckpoint("web")
	if got := l.committed("web"); !slices.Equal(got, []uint64{done.GetEpoch()}) {
		t.Errorf("epochs %v are committed, want only %d", got, done.GetEpoch())
	}
	c.mustCheckpoint("web")
}

// TestCheckpoint_CancelledByCall cancels a checkpoint with CancelCheckpoint. The caller
// that takes it must get the reason.
func TestCheckpoint_CancelledByCall(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	cancel := func() error {
		_, err := c.CancelCheckpoint(t.Context(), &api.CancelCheckpointRequest{Cluster: "web"})
		return err
	}
	wantFault(t, cancel(), fault.NotFound, "no checkpoint of cluster web is in progress")
	ended := l.park("n1", coordinatortest.Persist, nil, func() error {
		_, err := c.checkpoint("web")
		return err
	})
	if err := cancel(); err != nil {
		t.Error(err)
	}
	wantFault(t, <-ended, fault.Aborted, "at the operator's request")
	c.mustCheckpoint("web")
}

func TestCheckpoint_CancelAborts(t *testing.T) {
	for _, call := range []coordinatortest.Call{coordinatortest.Prepare, coordinatortest.Cut, coordinatortest.Persist} {
		t.Run(string(call), func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			c.running("web", "a", "b")
			arrived, never := make(chan struct{}), make(chan struct{})
			l.agents["n2"].Inject(call, coordinatortest.Park(arrived, never))
			ctx, cancel := context.WithCancel(t.Context())
			go func() { <-arrived; cancel() }()
			if _, err := c.checkpointCtx(ctx, "web"); err == nil {
				t.Fatal("a cancelled checkpoint succeeded")
			}
			l.await("both nodes to get the outcome", func() bool {
				for _, a := range l.agents {
					if committed, reported := a.Outcome("web", l.lastEpoch("web")); committed || !reported {
						return false
					}
				}
				return true
			})
			if l.runningGuests("web") != 2 || len(l.committed("web")) != 0 {
				t.Errorf("%d guests run and epochs %v are committed, want 2 and none", l.runningGuests("web"), l.committed("web"))
			}
			l.await("the cluster is free again", func() bool {
				ops, err := l.store.Operations(t.Context())
				return err == nil && len(ops) == 0
			})
			l.await("the next round commits", func() bool {
				_, err := c.checkpoint("web")
				return err == nil
			})
		})
	}
}

// A new leader finds a round in flight. It must commit or abort it exactly once, and report
// the outcome to every node that knew the round.
func TestCheckpoint_CoordinatorReplacedInMidRound(t *testing.T) {
	for _, call := range []coordinatortest.Call{coordinatortest.Prepare, coordinatortest.Cut, coordinatortest.Persist, coordinatortest.Finish} {
		t.Run(string(call), func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			first := l.ready(0)
			first.running("web", "a", "b")
			second := l.standby(1)
			ended := l.park("n2", call, nil, func() error {
				_, err := first.checkpoint("web")
				return err
			})
			l.election.Depose()
			err := <-ended
			if call == coordinatortest.Finish {
				// The outcome was decided before, so the operator gets it.
				if err != nil {
					t.Errorf("the checkpoint was committed, but its caller got the error %v", err)
				}
			} else if fault.ClassOf(err) != fault.Unknown {
				t.Errorf("the caller got %v (%v), want an unknown outcome", err, fault.ClassOf(err))
			}
			epoch := l.lastEpoch("web")
			l.await("the recovery of the round", func() bool {
				ops, err := l.store.Operations(t.Context())
				return err == nil && len(ops) == 0
			})
			want := repository.OutcomeAborted
			if call == coordinatortest.Finish {
				want = repository.OutcomeCommitted
			}
			l.awaitOutcome("web", epoch, want)
			for name, a := range l.agents {
				if committed, reported := a.Outcome("web", epoch); !reported || committed != (want == repository.OutcomeCommitted) {
					t.Errorf("%s got an outcome: %v, committed: %v; want %v", name, reported, committed, want)
				}
			}
			if l.runningGuests("web") != 2 {
				t.Errorf("%d guests run, want 2", l.runningGuests("web"))
			}
			l.await("a checkpoint by the new leader", func() bool {
				_, err := second.checkpoint("web")
				return err == nil
			})
		})
	}
}

// A deposed leader that has not noticed it must not change anything.
func TestCheckpoint_StaleFenceIsRefused(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := c.checkpoint("web")
		return err
	})
	l.election.Usurp()
	close(release)
	if err := <-ended; err == nil {
		t.Error("a checkpoint by a deposed leader succeeded")
	}
	if got := l.committed("web"); len(got) != 0 {
		t.Errorf("a deposed leader committed epochs %v", got)
	}
	if outcome, err := l.repo.Outcome(t.Context(), "web", l.lastEpoch("web")); outcome != repository.OutcomeNone {
		t.Errorf("a deposed leader recorded the outcome %v, error %v", outcome, err)
	}
	_, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: specOf("db", "a")})
	wantFault(t, err, fault.Stale)
	_, err = c.startCluster("web")
	if fault.ClassOf(err) != fault.Busy && fault.ClassOf(err) != fault.Stale {
		t.Errorf("start by a deposed leader: %v, want class busy or stale", err)
	}
}

func TestCheckpoint_FollowerNamesTheLeader(t *testing.T) {
	l := newRig(t, "n1")
	l.ready(0)
	follower := l.start(1)
	_, err := follower.checkpoint("web")
	wantFault(t, err, fault.Unavailable, l.address(0))
	// Clients find the leader by this call, and only the leader knows when nodes were last
	// seen.
	_, err = follower.ListNodes(t.Context(), &api.ListNodesRequest{})
	wantFault(t, err, fault.Unavailable, l.address(0))
	if _, err := follower.ListClusters(t.Context(), &api.ListClustersRequest{}); err != nil {
		t.Errorf("list of clusters from a follower: %v, want an answer", err)
	}
}

func TestCheckpoint_ShutdownAbortsTheRound(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	ended := l.park("n1", coordinatortest.Persist, nil, func() error {
		_, err := c.checkpoint("web")
		return err
	})
	c.stop()
	wantFault(t, <-ended, fault.Aborted, "the coordinator is shutting down")
	l.start(1) // records the outcome that the first coordinator had no time to record
	l.awaitOutcome("web", l.lastEpoch("web"), repository.OutcomeAborted)
	if committed, reported := l.agents["n1"].Outcome("web", l.lastEpoch("web")); committed || !reported {
		t.Errorf("n1 got an outcome: %v, committed: %v; want an abort", reported, committed)
	}
	if l.runningGuests("web") != 1 {
		t.Error("the guest does not run after the abort")
	}
}

func TestCheckpoint_Refused(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	_, err := c.checkpoint("nobody")
	wantFault(t, err, fault.NotFound, "nobody")
	c.create("web", "a")
	_, err = c.checkpoint("web")
	wantFault(t, err, fault.Invalid, "is stopped")
	_, err = follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", Label: string(make([]byte, 257))}))
	wantFault(t, err, fault.Invalid, "label")
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	fence := l.election.Usurp()
	if err := l.store.ForgetNode(t.Context(), fence, "n1"); err != nil {
		t.Fatal(err)
	}
	_, err = c.checkpoint("web")
	wantFault(t, err, fault.Unavailable, "node n1", "guests a")
	var _ store.Fence = fence
}

func TestDelete_RefusedDuringARound(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	old := c.mustCheckpoint("web")
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Cut, release, func() error {
		_, err := c.checkpoint("web")
		return err
	})
	_, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: old.GetId()})
	wantFault(t, err, fault.Busy, "checkpoint of cluster web is in progress")
	close(release)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	reply, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: old.GetId()})
	if err != nil {
		t.Fatal(err)
	}
	if reply.GetFreedBytes() == 0 {
		t.Log("nothing was freed, because another checkpoint shares all pages")
	}
	_, err = c.GetCheckpoint(t.Context(), &api.GetCheckpointRequest{Id: old.GetId()})
	wantFault(t, err, fault.NotFound, old.GetId())
}

// The repository fails while the outcome is written. Every node must get the outcome that
// the repository finally holds.
func TestCheckpoint_RepositoryFailsAtTheCommit(t *testing.T) {
	full := func(func() error) error { return syscall.ENOSPC }
	doneButLost := func(link func() error) error { return errors.Join(link(), syscall.EIO) }
	for _, tc := range []struct {
		name      string
		faults    []coordinatortest.LinkFault
		committed bool
		class     fault.Class
	}{
		{"full once", []coordinatortest.LinkFault{full}, false, fault.NoSpace},
		{"full for the abort, too", []coordinatortest.LinkFault{full, full}, true, fault.None},
		{"committed, answer lost", []coordinatortest.LinkFault{doneButLost}, true, fault.None},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			c.running("web", "a", "b")
			for _, f := range tc.faults {
				l.disk.OnOutcome(f)
			}
			_, err := c.checkpoint("web")
			wantFault(t, err, tc.class)
			epoch := l.lastEpoch("web")
			want := repository.OutcomeAborted
			if tc.committed {
				want = repository.OutcomeCommitted
			}
			if got, err := l.repo.Outcome(t.Context(), "web", epoch); got != want {
				t.Errorf("the repository holds the outcome %v, error %v; want %v", got, err, want)
			}
			for name, a := range l.agents {
				if committed, reported := a.Outcome("web", epoch); !reported || committed != tc.committed {
					t.Errorf("%s got an outcome: %v, committed: %v; want committed %v", name, reported, committed, tc.committed)
				}
			}
			c.mustCheckpoint("web")
		})
	}
}

// If the store is lost, so are its records of rounds in flight. The next deletion must free
// the packs of these rounds and give their epochs an outcome.
func TestDelete_FreesPacksOfAbandonedRounds(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	first := c.mustCheckpoint("web")
	arrived, never := make(chan struct{}), make(chan struct{})
	l.touch("web", "a", 200)
	l.agents["n1"].Inject(coordinatortest.Persist, func(ctx context.Context, work func() error) error {
		return errors.Join(work(), coordinatortest.Park(arrived, never)(ctx, func() error { return nil }))
	})
	ended := make(chan error, 1)
	go func() {
		_, err := c.checkpoint("web")
		ended <- err
	}()
	<-arrived
	l.election.Usurp() // so that no outcome is recorded
	c.stop()
	<-ended
	abandoned := first.GetEpoch() + 1
	if outcome, err := l.repo.Outcome(t.Context(), "web", abandoned); outcome != repository.OutcomeNone {
		t.Fatalf("epoch %d has outcome %v, error %v before the deletion; want none", abandoned, outcome, err)
	}
	l.wipe()
	c = l.ready(0)
	if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: first.GetId()}); err != nil {
		t.Fatal(err)
	}
	if outcome, err := l.repo.Outcome(t.Context(), "web", abandoned); outcome != repository.OutcomeAborted {
		t.Errorf("epoch %d has outcome %v, error %v; want aborted", abandoned, outcome, err)
	}
	report, err := prune.Sweep(t.Context(), l.repo)
	if err != nil || len(report.InFlight) != 0 || report.Packs != 0 {
		t.Errorf("the deletion left something to sweep: %+v, %v", report, err)
	}
}

// TestDelete_LeavesACopyAlone: a copy into the repository is a round that no coordinator
// drives. A concurrent deletion must not treat it as abandoned.
func TestDelete_LeavesACopyAlone(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	taken := c.mustCheckpoint("web")
	ctx := t.Context()
	from, err := repository.Create(ctx, repository.Config{Dir: t.TempDir() + "/from"})
	if err != nil {
		t.Fatal(err)
	}
	w, err := from.NewWriter(repository.WriterConfig{Cluster: "elsewhere", Epoch: 3, Node: "n9"})
	if err != nil {
		t.Fatal(err)
	}
	memory := make([]byte, 2<<20) // larger than one run of pages, so that a pack is begun before the end
	if _, err := rand.NewChaCha8([32]byte{1}).Read(memory); err != nil {
		t.Fatal(err)
	}
	ref, err := w.PutBytes(ctx, memory)
	if err != nil {
		t.Fatal(err)
	}
	res, err := w.Finish(ctx)
	if err != nil {
		t.Fatal(err)
	}
	err = from.Commit(ctx, &manifest.Manifest{Cluster: "elsewhere", Epoch: 3, CreatedUnixNS: 1, Packs: res.Packs,
		Guests: []manifest.Guest{{Name: "x", Node: "n9", Objects: []manifest.Object{
			{Kind: manifest.KindMemory, Name: "ram", ID: ref.ID, SizeBytes: uint64(ref.Size)}}}}})
	if err != nil {
		t.Fatal(err)
	}
	deleted := false
	_, err = transfer.Copy(ctx, from, l.repo, "elsewhere", 3, func(done, total int64) {
		if done == total && !deleted {
			deleted = true
			if _, err := c.DeleteCheckpoint(ctx, &api.DeleteCheckpointRequest{Id: taken.GetId()}); err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil || !deleted {
		t.Fatalf("deletion during the copy: %v, copy: %v; want both to succeed", deleted, err)
	}
	if outcome, err := l.repo.Outcome(ctx, "elsewhere", 3); outcome != repository.OutcomeCommitted {
		t.Errorf("the copy has outcome %v, error %v; want committed", outcome, err)
	}
}

// A request that is repeated because its answer was lost must return its checkpoint: from the
// same leader, while the first request is in progress, and from the next leader.
func TestCheckpoint_RepeatedRequestTakesNoSecondOne(t *testing.T) {
	l := newRig(t, "n1", "n2")
	first := l.ready(0)
	first.running("web", "a", "b")
	take := func(c *client, request string) (*api.Checkpoint, error) {
		e, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", RequestId: request}))
		return e.GetCheckpoint(), err
	}
	arrived, goOn := make(chan struct{}), make(chan struct{})
	l.agents["n2"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, goOn))
	type answer struct {
		checkpoint *api.Checkpoint
		err        error
	}
	answers := make(chan answer, 2)
	ask := func() {
		done, err := take(first, "r1")
		answers <- answer{done, err}
	}
	go ask()
	<-arrived
	go ask()
	close(goOn)
	one, two := <-answers, <-answers
	if one.err != nil || two.err != nil || one.checkpoint.GetId() != two.checkpoint.GetId() {
		t.Fatalf("%s, %v and %s, %v; want the same checkpoint twice", one.checkpoint.GetId(), one.err, two.checkpoint.GetId(), two.err)
	}
	other, err := take(first, "r2")
	if err != nil || other.GetId() == one.checkpoint.GetId() {
		t.Errorf("another request: %s, %v; want another checkpoint", other.GetId(), err)
	}
	second := l.standby(1)
	l.election.Depose()
	second.awaitNodes()
	again, err := take(second, "r1")
	if err != nil || again.GetId() != one.checkpoint.GetId() || again.GetResumedUs() != one.checkpoint.GetResumedUs() {
		t.Errorf("the next leader returned %v, %v; want %v", again, err, one.checkpoint)
	}
	if epochs := l.committed("web"); len(epochs) != 2 {
		t.Errorf("epochs %v are committed, want 2", epochs)
	}
	_, err = take(second, "no name")
	wantFault(t, err, fault.Invalid, "request")
}

// If the leader is lost during a request, the repeated request must wait until the next
// leader has ended the round. It must not be refused because of that round.
func TestCheckpoint_RepeatedRequestWaitsForTheRecovery(t *testing.T) {
	l := newRig(t, "n1", "n2")
	first := l.ready(0)
	first.running("web", "a", "b")
	second := l.standby(1)
	take := func(c *client) error {
		_, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", RequestId: "r1"}))
		return err
	}
	arrived, goOn := make(chan struct{}), make(chan struct{})
	l.agents["n2"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, goOn))
	ended := make(chan error, 1)
	go func() { ended <- take(first) }()
	<-arrived
	l.election.Depose()
	wantFault(t, <-ended, fault.Unknown)
	second.awaitLead()
	close(goOn)
	if err := take(second); err != nil {
		t.Errorf("the repeated request: %v", err)
	}
	if epochs := l.committed("web"); len(epochs) != 1 {
		t.Errorf("epochs %v are committed, want 1", epochs)
	}
}
