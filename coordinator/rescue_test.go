package coordinator_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// lead is how long a checkpoint has to be in progress before it is worth waiting for.
const lead = 600 * time.Millisecond

func TestRescue_LetsAnAutomaticCheckpointEndIfItsOwnIsTooLate(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	c := l.ready(0)
	c.scheduled("web", "{every: 10m}", "a", "b")
	c.awaitNext(clock, "the first checkpoint", isTaken)
	arrived, release := make(chan struct{}), make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, release))
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Hang())
	clock.Advance(interval)
	<-arrived
	automatic := l.lastEpoch("web")
	time.Sleep(lead)
	stream, err := c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: 1000})
	for e := new(api.Event); err == nil && e.GetDrain() == nil && !strings.Contains(e.GetText(), "has to wait"); {
		e, err = stream.Recv()
	}
	close(release)
	l.await("the automatic checkpoint is durable", func() bool {
		ops, _ := c.ListOperations(t.Context(), &api.ListOperationsRequest{Cluster: "web"})
		for _, op := range ops.GetOperations() {
			if strings.Contains(op.GetText(), "gave way") {
				t.Fatal(op)
			}
		}
		return slices.Contains(l.committed("web"), automatic)
	})
}

// missDeadline drains n1 so that the time is over while the cluster web is being stored.
func missDeadline(t *testing.T, l *rig, c api.OperatorClient) {
	t.Helper()
	var got *api.DrainedCluster
	for within := uint64(500); !strings.Contains(got.GetProblem(), "its checkpoint may go on"); within *= 2 {
		e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: within}))
		if err != nil || within > 10_000 { // a slow machine needs time to begin storing
			t.Fatalf("%v, %v", e, err)
		}
		got = e.GetDrain().GetClusters()[0]
	}
	l.await("the guests run", func() bool { return !l.agents["n1"].Paused("web") })
}

func TestRescue_LateCheckpointGivesWay(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a", "b")
	defer l.agents["n1"].StoreSlowly()()
	missDeadline(t, l, c)
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
}

func TestRescue_AbortsIfAnAgentIsTooOldToLetItsGuestsRunOn(t *testing.T) {
	l := newRig(t, "n1")
	l.agents["n1"].Amend(func(n *api.NodeInfo) { n.Features = []string{api.FeatureFinal} })
	c := l.ready(0)
	c.running("web", "a", "b")
	defer l.agents["n1"].StoreSlowly()()
	missDeadline(t, l, c)
	l.await("the checkpoint has ended", func() bool {
		ops, _ := c.ListOperations(t.Context(), &api.ListOperationsRequest{Cluster: "web"})
		return len(ops.GetOperations()) > 0 && !slices.ContainsFunc(ops.GetOperations(), func(op *api.Operation) bool {
			return op.GetState() == api.OperationState_OPERATION_STATE_RUNNING
		})
	})
	c.wantGoingOn()
}

func TestDrain_KeepsGuestsThatHaveTheLastCopyOfABaseImage(t *testing.T) {
	drain := func(t *testing.T, within uint64) {
		l := newRig(t, "n1")
		c := l.ready(0)
		c.running("web", "a", "b")
		l.addAgent("n2")
		c.awaitNodes()
		l.agents["n1"].LoseBase("/srv/base.raw")
		l.refuseAt(coordinatortest.Check, fault.Invalid, "base image is missing", "n2")
		e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: within}))
		if err != nil {
			t.Fatal(err)
		}
		got := e.GetDrain().GetClusters()[0]
		if got.GetCheckpointId() == "" || !strings.Contains(got.GetProblem(), "runs on") ||
			!strings.Contains(strings.Join(got.GetWarnings(), ""), "/srv/base.raw") {
			t.Errorf("%v; want a checkpoint, a problem, and a warning that names the file", got)
		}
		c.wantGoingOn()
	}
	t.Run("at leisure", func(t *testing.T) { drain(t, 0) })
	t.Run("with a deadline", func(t *testing.T) { drain(t, 60_000) })
}

func TestRescue_LetsItsCheckpointGoOnWhenTheTimeIsOver(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a", "b")
	release := l.agents["n1"].StoreSlowly()
	missDeadline(t, l, c)
	release()
	l.await("the checkpoint is durable", func() bool { return len(l.committed("web")) == 1 })
	l.await("the cluster is free", func() bool {
		_, err := c.checkpoint("web")
		return fault.ClassOf(err) != fault.Busy
	})
	c.wantGoingOn()
}

func TestDrain_LeavesAFinishedClusterAlone(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	for _, name := range []string{"busy", "done", "ending", "stopped"} {
		c.running(name, "a")
	}
	powerOff := func(cluster string, nth int) {
		l.agents["n1"].EndAs(cluster, "a", "it has powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
		c.awaitEvents(history.GuestPoweredOff, nth)
	}
	powerOff("done", 1)
	l.addAgent("n2")
	c.awaitNodes()
	var report *api.Event
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() (err error) {
		report, err = follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
		return err
	})
	powerOff("ending", 2) // while the first cluster is being moved
	if _, err := c.stopCluster("stopped"); err != nil {
		t.Fatal(err)
	}
	close(release)
	if err := <-ended; err != nil || len(report.GetDrain().GetClusters()) != 4 {
		t.Fatalf("%v, %v", report, err)
	}
	for _, got := range report.GetDrain().GetClusters() {
		if got.GetProblem() != "" || (got.GetLeft() == "") != (got.GetName() == "busy") {
			t.Errorf("%v; want only the busy cluster to be moved, and no problem", got)
		}
	}
}

func TestDrain_TriesAnOrdinaryCheckpointAfterTheBarrier(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Cut, coordinatortest.Refuse(fault.Deadline, "the pause budget is used up"))
	e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
	if err != nil {
		t.Fatal(err)
	}
	got := e.GetDrain().GetClusters()[0]
	moved := len(l.agents["n2"].Running("web")) == 2
	if got.GetProblem() != "" || !strings.Contains(got.GetNotFinal(), "time limit") || !moved {
		t.Errorf("%v, guests %v; want both on n2, from a checkpoint that is not final", got, l.guests("web"))
	}
}
