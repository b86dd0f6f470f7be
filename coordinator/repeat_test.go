package coordinator_test

import (
	"bytes"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// repeatable is a command for the cluster web that has a request ID.
type repeatable struct {
	name    string
	running bool                 // the cluster runs before the command
	guests  int                  // number that run after it
	last    coordinatortest.Call // its last call to a node
	send    func(c *client, id string) (*api.Event, error)
}

var repeatables = []repeatable{
	{"start", false, 2, coordinatortest.Release, func(c *client, id string) (*api.Event, error) {
		return follow(c.StartCluster(c.rig.t.Context(), &api.StartClusterRequest{Name: "web", RequestId: id}))
	}},
	{"stop", true, 0, coordinatortest.Destroy, func(c *client, id string) (*api.Event, error) {
		return follow(c.StopCluster(c.rig.t.Context(), &api.StopClusterRequest{Name: "web", RequestId: id}))
	}},
	{"restart", false, 2, coordinatortest.Release, func(c *client, id string) (*api.Event, error) {
		return follow(c.Restart(c.rig.t.Context(), &api.RestartRequest{Cluster: "web", RequestId: id}))
	}},
	{"rollback", true, 2, coordinatortest.Release, func(c *client, id string) (*api.Event, error) {
		return follow(c.Restart(c.rig.t.Context(), &api.RestartRequest{Cluster: "web", Rollback: true, RequestId: id}))
	}},
}

// eachRepeatable runs test for each command, with a cluster that is ready for it and has this checkpoint.
func eachRepeatable(t *testing.T, test func(t *testing.T, l *rig, c *client, r repeatable, checkpoint string)) {
	for _, r := range repeatables {
		t.Run(r.name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			c := l.ready(0)
			checkpoint := c.taken("web", 1)[0].GetId()
			if !r.running {
				if _, err := c.stopCluster("web"); err != nil {
					t.Fatal(err)
				}
			}
			test(t, l, c, r, checkpoint)
		})
	}
}

// wantAnswered sends the request r1 again. It must succeed without ending or creating a guest.
func (r repeatable) wantAnswered(c *client, checkpoint string) {
	t, n1 := c.rig.t, c.rig.agents["n1"]
	t.Helper()
	changes := func() int { return n1.Calls(coordinatortest.Destroy) + n1.Calls(coordinatortest.Create) }
	before := changes()
	result, err := r.send(c, "r1")
	if err != nil || changes() != before {
		t.Fatalf("the repeated request: error %v, %d calls that change guests; want none", err, changes()-before)
	}
	report := result.GetRestart()
	if result.GetCluster().GetName() != "web" && (report.GetCheckpointId() != checkpoint || len(report.GetPlan()) != 2) {
		t.Errorf("result %v, want the cluster, or a restart of two guests from %s", result, checkpoint)
	}
}

// A late repetition must not undo what an operator has done since, whoever leads by then.
func TestRepeat_ChangesNothing(t *testing.T) {
	eachRepeatable(t, func(t *testing.T, l *rig, first *client, r repeatable, checkpoint string) {
		if _, err := r.send(first, "r1"); err != nil {
			t.Fatal(err)
		}
		r.wantAnswered(first, checkpoint)
		if _, err := first.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
			t.Fatal(err)
		}
		first.mustCheckpoint("web")
		second := l.standby(1)
		l.election.Depose()
		second.awaitNodes()
		r.wantAnswered(second, checkpoint)
		second.wantState("web", up, "")

		_, err := r.send(second, "no name")
		wantFault(t, err, fault.Invalid, "request")
	})
}

// The leader is lost during the request. The repetition arrives while the successor completes the operation.
func TestRepeat_WaitsForTheSuccessor(t *testing.T) {
	eachRepeatable(t, func(t *testing.T, l *rig, first *client, r repeatable, checkpoint string) {
		second, n2 := l.standby(1), l.agents["n2"]
		ended := l.park("n2", r.last, nil, func() error {
			_, err := r.send(first, "r1")
			return err
		})
		// A successor of an earlier version would end the guests if the record had a field that it does not know.
		if ops, err := l.store.Operations(t.Context()); err != nil || len(ops) != 1 || bytes.Contains(ops[0].Phase, []byte("requestId")) {
			t.Errorf("operations %+v, error %v; want one without the field requestId", ops, err)
		}
		arrived, goOn := make(chan struct{}), make(chan struct{})
		n2.Inject(r.last, coordinatortest.Park(arrived, goOn))
		l.election.Depose()
		wantFault(t, <-ended, fault.Unknown)
		<-arrived
		second.awaitLead()
		calls := n2.Calls(r.last)
		repeated := make(chan error, 1)
		go func() {
			_, err := r.send(second, "r1")
			repeated <- err
		}()
		_, err := second.stopCluster("web")
		wantFault(t, err, fault.Busy, "recovery")
		close(goOn)
		if err := <-repeated; err != nil || n2.Calls(r.last) != calls || l.runningGuests("web") != r.guests {
			t.Errorf("error %v, %d further calls, %d guests run; want no error, no call and %d guests",
				err, n2.Calls(r.last)-calls, l.runningGuests("web"), r.guests)
		}
		r.wantAnswered(second, checkpoint)
	})
}

func TestRepeat_TriesAgainAfterAFailure(t *testing.T) {
	eachRepeatable(t, func(t *testing.T, l *rig, c *client, r repeatable, _ string) {
		l.agents["n2"].Inject(r.last, coordinatortest.Refuse(fault.Internal, "broken"))
		_, err := r.send(c, "r1")
		wantFault(t, err, fault.Internal, "broken")
		if _, err := r.send(c, "r1"); err != nil || l.runningGuests("web") != r.guests {
			t.Errorf("error %v, %d guests run; want no error and %d guests", err, l.runningGuests("web"), r.guests)
		}
	})
}
