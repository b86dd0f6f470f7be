package coordinator_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func (c *client) thenStop(ctx context.Context, req *api.CheckpointRequest) (*api.Checkpoint, error) {
	req.Cluster, req.ThenStop = "web", true
	e, err := follow(c.TakeCheckpoint(ctx, req))
	return e.GetCheckpoint(), err
}

// wantGoingOn fails the test unless both guests of web exist, and no round keeps them paused.
func (c *client) wantGoingOn() {
	c.rig.t.Helper()
	c.wantState("web", api.ClusterState_CLUSTER_STATE_RUNNING, "")
	if n := c.rig.runningGuests("web"); n != 2 {
		c.rig.t.Errorf("%d guests are left", n)
	}
	for name, a := range c.rig.agents {
		if a.Paused("web") {
			c.rig.t.Errorf("the guests of node %s are still paused", name)
		}
	}
}

// after returns a fault that calls f when the work is done.
func after(f func()) coordinatortest.Fault {
	return func(_ context.Context, work func() error) error {
		defer f()
		return work()
	}
}

func TestThenStop_EndsGuestsThatHaveNotRun(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.touch("web", "a", 7)
	l.agents["n1"].Inject(coordinatortest.Finish, after(func() {
		if !l.agents["n1"].Paused("web") {
			t.Error("the guests run after the commit")
		}
	}))
	for range 2 { // the answer to the first request may be lost
		taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{RequestId: "last"})
		if err != nil || !taken.GetFinal() || !taken.GetStopped() || len(l.committed("web")) != 1 {
			t.Fatalf("%v, %v; want one final checkpoint", taken, err)
		}
	}
	if c.wantState("web", api.ClusterState_CLUSTER_STATE_STOPPED, ""); len(l.guests("web")) > 0 {
		t.Errorf("guests %v remain", l.guests("web"))
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web"}); err != nil || l.memory("web", "a")[0] != 7 {
		t.Errorf("restart: %v", err)
	}
	taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{RequestId: "last"})
	if c.wantGoingOn(); err != nil || taken.GetFinal() || taken.GetStopped() {
		t.Errorf("a repetition after the restart: %v, %v", taken, err)
	}
}

func TestThenStop_SaysWhenItWasNotFinal(t *testing.T) {
	old := func(n *api.NodeInfo) { n.Features = nil }
	for name, tc := range map[string]struct {
		spoil   func(*coordinatortest.Agent)
		why     string
		stopped bool
	}{
		"guests run before the stop": {
			spoil: func(a *coordinatortest.Agent) { a.Inject(coordinatortest.Finish, after(func() { a.Wake("web") })) },
			why:   "guests on node n1 may have run",
		},
		"guests run just before their end": {
			spoil: func(a *coordinatortest.Agent) {
				a.Inject(coordinatortest.Destroy, func(_ context.Context, work func() error) error {
					a.Wake("web")
					return work()
				})
			},
			why: "guests on node n1 may have run", stopped: true,
		},
		"an agent is old": {spoil: func(a *coordinatortest.Agent) { a.Amend(old) }, why: "of node n1 is too old"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLeasedRig(t, "n1", "n2")
			c := l.ready(0)
			c.running("web", "a", "b")
			tc.spoil(l.agents["n1"])
			l.heartbeats(c, "n1", 2)
			taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{})
			if err != nil || taken.GetFinal() || !strings.Contains(taken.GetNotFinal(), tc.why) ||
				taken.GetStopped() != tc.stopped || len(l.committed("web")) != 1 {
				t.Fatalf("%v, %v", taken, err)
			}
			if !tc.stopped {
				c.wantGoingOn()
			}
		})
	}
}

func TestThenStop_ResumesAfterAFailure(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n2"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "full"))
	_, err := c.thenStop(t.Context(), &api.CheckpointRequest{})
	wantFault(t, err, fault.NoSpace, "full", "not final")
	c.wantGoingOn()

	l.agents["n2"].Inject(coordinatortest.Persist, coordinatortest.Hang())
	_, err = c.thenStop(t.Context(), &api.CheckpointRequest{FinishByUnixNs: time.Now().Add(3 * time.Second).UnixNano()})
	wantFault(t, err, fault.Deadline)
	c.wantGoingOn()
}

func TestThenStop_ResumesUnderTheNextLeader(t *testing.T) {
	for _, at := range []coordinatortest.Call{coordinatortest.Persist, coordinatortest.Finish} {
		t.Run(string(at), func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			c.running("web", "a", "b")
			next := l.standby(1)
			ended := l.park("n1", at, nil, func() error {
				_, err := c.thenStop(t.Context(), &api.CheckpointRequest{})
				return err
			})
			if !l.agents["n2"].Paused("web") {
				t.Error("the guests run during the round")
			}
			l.election.Depose()
			t.Log("the first leader has answered:", <-ended)
			l.await("the guests run", func() bool { return !l.agents["n1"].Paused("web") && !l.agents["n2"].Paused("web") })
			next.wantGoingOn()
		})
	}
}

func TestDrain_KeepsGuestsPausedUntilTheRestartIsVerified(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	drain := func() *api.DrainedCluster {
		t.Helper()
		e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
		if err != nil {
			t.Fatal(err)
		}
		return e.GetDrain().GetClusters()[0]
	}
	l.agents["n2"].Inject(coordinatortest.Check, func(ctx context.Context, _ func() error) error {
		if _, err := c.checkpointCtx(ctx, "web"); fault.ClassOf(err) != fault.Busy || !l.agents["n1"].Paused("web") {
			t.Errorf("during the verification: another checkpoint: %v; paused: %t", err, l.agents["n1"].Paused("web"))
		}
		return fault.New(fault.Corrupt, "a page is wrong")
	})
	if got := drain(); !strings.Contains(got.GetProblem(), "a page is wrong") {
		t.Errorf("a drain whose restart is refused: %v", got)
	}
	c.wantGoingOn()
	if got := drain(); !got.GetFinal() || len(l.agents["n2"].Running("web")) != 2 {
		t.Errorf("%v, guests %v; want a final checkpoint, and both on n2", got, l.guests("web"))
	}
}

func TestDrain_SaysThatOldGuestsRemain(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.NoSpace, "the journal is full"))
	e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
	if all := e.GetDrain().GetClusters(); err != nil || !strings.Contains(all[0].GetProblem(), "may remain on node n1") {
		t.Errorf("%v, %v", all, err)
	}
}
