package coordinator_test

import (
	"context"
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestCordon_KeepsGuestsOff(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1", Cordoned: true, Reason: "fan"}); err != nil {
		t.Fatal(err)
	}
	c.governed("placement: {anti_affinity: preferred}")
	c.mustCheckpoint("web")
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, On: map[string]string{"a": "n1"}})
	wantFault(t, err, fault.Unavailable, "node n1 is cordoned (fan)")
	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	if got := strings.Join(report.GetWarnings(), ";"); err != nil || !strings.Contains(got, "guests a, b share node n2") {
		t.Errorf("warnings %q, %v", got, err)
	}
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	if report, err = c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil || len(report.GetWarnings()) > 0 || len(l.agents["n1"].Running("web")) != 1 {
		t.Errorf("without the cordon: %v, %v", report, err)
	}
}

func TestDrain_MovesWhatItCan(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	if _, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: append(specOf("db", "a"), "    node: n1\n"...)}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("db"); err != nil {
		t.Fatal(err)
	}
	l.touch("web", "a", 7)
	e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
	all := e.GetDrain().GetClusters()
	if err != nil || len(all) != 2 || !strings.Contains(all[0].GetProblem(), "pinned") || all[1].GetProblem() != "" || all[1].GetCheckpointId() == "" {
		t.Fatalf("%v, %v; want db to stay and web to move", all, err)
	}
	if len(l.agents["n2"].Running("web")) != 2 || l.memory("web", "a")[0] != 7 || len(l.agents["n1"].Running("db")) != 1 || len(l.committed("db")) > 0 {
		t.Errorf("guests %v and %v", l.guests("web"), l.guests("db"))
	}
	forget := func() error {
		_, err := c.ForgetNode(t.Context(), &api.ForgetNodeRequest{Name: "n1"})
		return err
	}
	wantFault(t, forget(), fault.Busy, "not lost")
	l.cut["n1"]()
	c.awaitEvents(history.NodeLost, 1)
	wantFault(t, forget(), fault.Busy, "cluster db has guests")
}

// TestDrain_DuringAStart drains a node after a start has chosen it, and before the start is on record.
func TestDrain_DuringAStart(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.create("web", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Check, func(ctx context.Context, work func() error) error {
		l.agents["n1"].Heal()
		if _, err := follow(c.DrainNode(ctx, &api.DrainNodeRequest{Name: "n1"})); err != nil {
			t.Error(err)
		}
		return work()
	})
	_, err := c.startCluster("web")
	wantFault(t, err, fault.Unavailable, "node n1 has just been cordoned")
	if _, err := c.startCluster("web"); err != nil || len(l.agents["n2"].Running("web")) != 2 {
		t.Errorf("the next start: %v, guests %v; want both on n2", err, l.guests("web"))
	}
}

func TestForget_RemovesALostNode(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	l.cut["n1"]()
	c.awaitEvents(history.NodeLost, 1)
	if _, err := c.ForgetNode(t.Context(), &api.ForgetNodeRequest{Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	_, err := c.GetNode(t.Context(), &api.GetNodeRequest{Name: "n1"})
	wantFault(t, err, fault.NotFound, "n1")
}
