package coordinator_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// parkAfter does the work, closes done and never answers.
func parkAfter(done chan<- struct{}) coordinatortest.Fault {
	return func(ctx context.Context, work func() error) error {
		err := work()
		close(done)
		<-ctx.Done()
		return errors.Join(err, ctx.Err())
	}
}

// TestCarryOn loses the leader at some point of a start or restart. The successor must
// bring the cluster up without creating complete guests again.
func TestCarryOn(t *testing.T) {
	never := make(chan struct{})
	for _, op := range []string{"start", "restart"} {
		for _, tc := range []struct {
			name  string
			call  coordinatortest.Call
			fault func(arrived chan<- struct{}) coordinatortest.Fault
			again bool // guests are created a second time
		}{
			{"before a node has ended old guests", coordinatortest.Destroy, func(c chan<- struct{}) coordinatortest.Fault { return coordinatortest.Park(c, never) }, true},
			{"before a node has made guests", coordinatortest.Create, func(c chan<- struct{}) coordinatortest.Fault { return coordinatortest.Park(c, never) }, true},
			{"before a node has released guests", coordinatortest.Release, func(c chan<- struct{}) coordinatortest.Fault { return coordinatortest.Park(c, never) }, false},
			{"after all nodes have released guests", coordinatortest.Release, parkAfter, false},
		} {
			t.Run(op+" "+tc.name, func(t *testing.T) {
				l := newRig(t, "n1", "n2")
				first := l.ready(0)
				first.taken("web", 1)
				l.touch("web", "a", 9) // a change that a restart undoes
				if _, err := first.stopCluster("web"); err != nil {
					t.Fatal(err)
				}
				second := l.standby(1)
				arrived := make(chan struct{})
				l.agents["n2"].Inject(tc.call, tc.fault(arrived))
				made := l.agents["n1"].Calls(coordinatortest.Create)
				ended := make(chan error, 1)
				go func() {
					var err error
					if op == "start" {
						_, err = first.startCluster("web")
					} else {
						_, err = first.restart(&api.RestartRequest{Cluster: "web"})
					}
					ended <- err
				}()
				<-arrived
				l.await("n1 has done its part", func() bool {
					switch tc.call {
					case coordinatortest.Create:
						return len(l.agents["n1"].Guests("web")) == 1
					case coordinatortest.Release:
						return len(l.agents["n1"].Running("web")) == 1
					default:
						return true
					}
				})
				epoch := l.agents["n1"].Epoch("web")
				destroyed := l.agents["n1"].Calls(coordinatortest.Destroy)
				l.election.Depose()
				wantFault(t, <-ended, fault.Unknown)
				l.settled()
				second.wantState("web", up, "")
				if n := l.runningGuests("web"); n != 2 {
					t.Fatalf("%d guests run after the recovery, want 2", n)
				}
				if op == "restart" {
					l.wantFirst("web", 1)
				}
				if !tc.again && (l.agents["n1"].Epoch("web") != epoch || l.agents["n1"].Calls(coordinatortest.Destroy) != destroyed) {
					t.Errorf("the complete guests of epoch %d were ended, and guests of epoch %d run; want them kept", epoch, l.agents["n1"].Epoch("web"))
				}
				if n := l.agents["n1"].Calls(coordinatortest.Create) - made; tc.again && n == 0 {
					t.Error("no guest was created again on n1")
				}
				second.mustCheckpoint("web")
			})
		}
	}
}

// The leader is lost after the clocks were set and before any gate opened. All guests run,
// but no frame may reach them until the successor has released them.
func TestCarryOn_BetweenClocksAndRelease(t *testing.T) {
	l := newRig(t, "n1", "n2")
	first := l.ready(0)
	first.clocked("web")
	second := l.standby(1)
	arrived := make(chan struct{})
	l.agents["n2"].Inject(coordinatortest.StepClocks, parkAfter(arrived))
	ended := make(chan error, 1)
	go func() {
		_, err := first.restart(&api.RestartRequest{Cluster: "web", Rollback: true, StepClock: true})
		ended <- err
	}()
	<-arrived
	l.await("n1 has set its clocks", func() bool { return l.agents["n1"].Calls(coordinatortest.StepClocks) == 1 })
	destroyed := l.agents["n1"].Calls(coordinatortest.Destroy)
	l.election.Depose()
	wantFault(t, <-ended, fault.Unknown, "fermata cluster show web")
	l.settled()
	second.wantState("web", up, "")
	if n := l.runningGuests("web"); n != 2 {
		t.Errorf("frames reach %d guests, want 2", n)
	}
	if n := l.agents["n1"].Calls(coordinatortest.Destroy) - destroyed; n != 0 {
		t.Errorf("%d calls ended complete guests, want none", n)
	}
}

// settled waits until the store contains no operation.
func (l *rig) settled() {
	l.t.Helper()
	l.await("the end of all operations", func() bool {
		ops, err := l.store.Operations(l.t.Context())
		return err == nil && len(ops) == 0
	})
}

// If a successor cannot complete a restart, the cluster's state must give the reason, and
// the next command must work.
func TestCarryOn_Fails(t *testing.T) {
	l := newRig(t, "n1", "n2")
	first := l.ready(0)
	all := first.taken("web", 1)
	second := l.standby(1)
	ended := l.park("n2", coordinatortest.Create, nil, func() error {
		_, err := first.restart(&api.RestartRequest{Cluster: "web", From: all[0].GetId(), Rollback: true})
		return err
	})
	l.refuse(fault.NoSpace, "taken meanwhile", "n1", "n2")
	l.election.Depose()
	wantFault(t, <-ended, fault.Unknown)
	l.settled()
	second.wantState("web", stopped, "taken meanwhile")
	if guests := l.guests("web"); len(guests) != 0 {
		t.Errorf("guests %v are left, want none", guests)
	}
	l.agents["n1"].Heal()
	if _, err := second.restart(&api.RestartRequest{Cluster: "web"}); err != nil {
		t.Fatal(err)
	}
	l.wantFirst("web", 1)
}

// All guests run, but the answer of one node is lost. The restart has succeeded.
func TestRestart_LostAnswerOfTheRelease(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.timeouts = quick()
	c := l.ready(0)
	c.taken("web", 1)
	l.agents["n2"].Inject(coordinatortest.Release, coordinatortest.HangAfter())
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	c.wantState("web", up, "")
	if n := l.runningGuests("web"); n != 2 {
		t.Errorf("%d guests run, want 2", n)
	}
}

// If a node is lost after the old guests were ended and before the new ones start, the
// other nodes must take over its guests.
func TestRestart_NodeLostInTheMiddle(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.timeouts = quick()
	c := l.ready(0)
	c.taken("web", 1)
	n2 := l.agents["n2"]
	n2.Inject(coordinatortest.Create, func(ctx context.Context, _ func() error) error {
		for range 2 { // for the queries that follow; they must work without this node
			n2.Inject(coordinatortest.Describe, coordinatortest.Hang())
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if got := l.agents["n1"].Running("web"); len(got) != 2 {
		t.Errorf("n1 runs guests %v, want both", got)
	}
	l.wantFirst("web", 1)
}

// Once a rollback has begun to end guests, it must continue without its caller.
func TestRestart_CallerGoesAwayAfterTheGuestsWereEnded(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.taken("web", 1)
	arrived, goOn := make(chan struct{}), make(chan struct{})
	l.agents["n2"].Inject(coordinatortest.Create, coordinatortest.Park(arrived, goOn))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := follow(c.Restart(ctx, &api.RestartRequest{Cluster: "web", Rollback: true}))
		ended <- err
	}()
	<-arrived
	cancel()
	if err := <-ended; err == nil {
		t.Error("a cancelled restart succeeded")
	}
	close(goOn)
	l.await("the cluster runs", func() bool { return c.state("web") == up })
	if n := l.runningGuests("web"); n != 2 {
		t.Errorf("%d guests run, want 2", n)
	}
}

// A leader is lost before it has ended the first guest of a rollback, and its successor
// finds that the rollback is impossible. The old guests must keep running.
func TestCarryOn_FailsBeforeAnythingWasEnded(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.leaseTTL = 3 * time.Second // long enough for a busy machine
	first := l.ready(0)
	taken := first.taken("web", 1)[0]
	l.touch("web", "a", 9)
	first.stop()
	was, err := l.store.Cluster(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	request, err := protojson.Marshal(&api.RestartRequest{Cluster: "web", From: taken.GetId(), Rollback: true})
	if err != nil {
		t.Fatal(err)
	}
	phase, err := json.Marshal(map[string]any{
		"epoch": 77, "checkpoint": taken.GetEpoch(), "request": json.RawMessage(request), "touched": false,
		"before": map[string]any{"state": was.State, "assignments": was.Assignments, "life": was.Since},
	})
	if err != nil {
		t.Fatal(err)
	}
	op := store.Operation{ID: "restart-1", Kind: store.Restart, Cluster: "web", Epoch: 77, Phase: phase, Started: time.Now()}
	err = l.store.BeginOperation(t.Context(), l.election.Usurp(), op, func(c *store.Cluster) error {
		c.State, c.Since = api.ClusterState_CLUSTER_STATE_STARTING, 77
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	l.refuse(fault.Mismatch, "other machine", "n1", "n2")
	second := l.standby(1)
	l.settled()
	second.awaitNodes()
	l.heartbeats(second, "n1", 2) // which would end guests of an earlier incarnation
	second.wantState("web", up, "")
	if n := l.runningGuests("web"); n != 2 {
		t.Errorf("%d guests run, want the 2 old ones", n)
	}
	l.wantFirst("web", 9)
	for name, a := range l.agents {
		if n := a.Calls(coordinatortest.Destroy); n != 1 {
			t.Errorf("%d calls to end guests on %s, want only the one of the start", n, name)
		}
	}
	second.mustCheckpoint("web")
}

// Guests that run because their clocks were set are not released yet.
func TestRestart_ReleasesAfterALateAnswerAboutClocks(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.timeouts = quick()
	c := l.ready(0)
	c.clocked("web")
	l.agents["n2"].Inject(coordinatortest.StepClocks, coordinatortest.HangAfter())
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, StepClock: true})
	if n := l.runningGuests("web"); err != nil || n != 2 {
		t.Errorf("restart: %v, and frames reach %d guests; want success and 2", err, n)
	}
}
