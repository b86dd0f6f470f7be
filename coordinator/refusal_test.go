package coordinator_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// refuse makes nodes refuse more checks than any test asks for.
func (l *rig) refuse(class fault.Class, reason string, nodes ...string) {
	l.refuseAt(coordinatortest.Check, class, reason, nodes...)
}

func (l *rig) refuseAt(call coordinatortest.Call, class fault.Class, reason string, nodes ...string) {
	for _, node := range nodes {
		for range 20 {
			l.agents[node].Inject(call, coordinatortest.Refuse(class, reason))
		}
	}
}

// wantPlaces fails the test unless all guests of a cluster run, and are these, as NODE/GUEST.
func (l *rig) wantPlaces(cluster string, want ...string) {
	l.t.Helper()
	if got := l.guests(cluster); !slices.Equal(got, want) || l.runningGuests(cluster) != len(want) {
		l.t.Errorf("guests %v, of which %d run; want %v", got, l.runningGuests(cluster), want)
	}
}

func wantRefusalNamed(t *testing.T, texts ...string) {
	t.Helper()
	const want = "guests were placed again: check-guests on node n1: port taken"
	if !strings.Contains(strings.Join(texts, "\n"), want) {
		t.Errorf("%q does not say %q", texts, want)
	}
}

func TestStart_GoesToOtherNodes(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3", "n4")
	c := l.ready(0)
	c.create("web", "a", "b")
	l.refuse(fault.Exists, "port taken", "n1")
	l.refuse(fault.Invalid, "no kernel", "n3")
	stream, err := c.StartCluster(t.Context(), &api.StartClusterRequest{Name: "web"})
	var texts []string
	for e := new(api.Event); err == nil && e.GetResult() == nil; {
		e, err = stream.Recv()
		texts = append(texts, e.GetText())
	}
	if err != nil {
		t.Fatal(err)
	}
	wantRefusalNamed(t, texts...)
	l.wantPlaces("web", "n2/a", "n4/b")
}

func TestStart_SwapsGuestsIfItNeedsAllNodes(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	l.agents["n2"].Inject(coordinatortest.Check, coordinatortest.Refuse(fault.Exists, "port taken"))
	c.governed("placement: {anti_affinity: required}")
	l.wantPlaces("web", "n1/b", "n2/a")
}

func TestStart_MovesNoPinnedGuest(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.create("web", "a", "b")
	l.refuse(fault.Exists, "port taken", "n1")
	on := map[string]string{"b": "n1"}
	_, err := follow(c.StartCluster(t.Context(), &api.StartClusterRequest{Name: "web", On: on}))
	wantFault(t, err, fault.Exists, "check-guests on node n1: port taken")
	if n := l.agents["n1"].Calls(coordinatortest.Check); n != 1 {
		t.Errorf("n1 was asked %d times for the same guest", n)
	}
	l.wantPlaces("web")
}

func TestStart_GivesUpIfAllRefuse(t *testing.T) {
	var nodes []string
	for i := range 18 {
		nodes = append(nodes, fmt.Sprintf("n%02d", i+1))
	}
	l := newRig(t, nodes...)
	c := l.ready(0)
	c.create("web", "a")
	l.refuse(fault.Exists, "port taken", nodes[0])
	l.refuse(fault.Invalid, "no kernel", nodes[1:]...)
	_, err := c.startCluster("web")
	wantFault(t, err, fault.Exists, "node n01: port taken", "node n02: no kernel (likewise on n03, ", "n16)", "gave up")
	checks := 0
	for _, a := range l.agents {
		checks += a.Calls(coordinatortest.Check)
	}
	if checks != 16 {
		t.Errorf("%d checks, want 16", checks)
	}
}

func TestRestart_GoesToOtherNodes(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	taken := c.taken("web", 1)[0]
	l.refuse(fault.Exists, "port taken", "n1")
	report, err := c.branch(taken, "trial")
	if err != nil {
		t.Fatal(err)
	}
	wantRefusalNamed(t, report.GetWarnings()...)
	l.wantPlaces("trial", "n2/b", "n3/a")
	for _, name := range []string{"trial", "web"} {
		if _, err := c.stopCluster(name); err != nil {
			t.Fatal(err)
		}
	}
	_, err = c.restart(&api.RestartRequest{Cluster: "web", Nodes: []string{"n1"}})
	wantFault(t, err, fault.Exists, "port taken")
	for _, dry := range []bool{true, false} {
		report, err := c.restart(&api.RestartRequest{Cluster: "web", DryRun: dry})
		if plan := report.GetPlan(); err != nil || plan[0].GetNode() != "n2" || plan[1].GetNode() != "n3" {
			t.Fatalf("dry run %t: %v, %v; want n2 and n3", dry, plan, err)
		}
		wantRefusalNamed(t, report.GetWarnings()...)
	}
	l.wantPlaces("web", "n2/a", "n3/b")
}

func TestDrain_GoesToOtherNodes(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	c.running("web", "a", "b")
	drain := func() string {
		e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n2"}))
		if err != nil {
			t.Fatal(err)
		}
		return e.GetDrain().GetClusters()[0].GetProblem()
	}
	l.refuse(fault.Exists, "port taken", "n1")
	l.refuse(fault.NoSpace, "disk full", "n3")
	if got := drain(); !strings.Contains(got, "n1: port taken") || !strings.Contains(got, "n3: disk full") {
		t.Errorf("problem %q, want the reason of each node", got)
	}
	l.wantPlaces("web", "n1/a", "n2/b")
	l.agents["n3"].Heal()
	if got := drain(); got != "" {
		t.Error(got)
	}
	l.wantPlaces("web", "n3/a", "n3/b")
}

func TestRecovery_GoesToOtherNodes(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	c.governed("policies: {recovery: {mode: auto}}")
	c.mustCheckpoint("web")
	l.refuse(fault.Exists, "port taken", "n1")
	l.end("a", panicked)
	wantRefusalNamed(t, c.awaitEvents("recovery-done", 1)[0].GetOperation().GetText())
	l.wantPlaces("web", "n2/a", "n2/b")
	if failed := c.events("recovery-failed"); len(failed) > 0 {
		t.Errorf("the first attempt has failed: %v", failed)
	}
}

func TestRollback_InPlaceMovesNoGuest(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	for _, a := range l.agents {
		a.Amend(func(n *api.NodeInfo) { n.Features = api.Features() })
	}
	c := l.ready(0)
	c.taken("web", 1)
	l.refuse(fault.NoSpace, "disk full", "n1")
	for _, dry := range []bool{true, false} {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, DryRun: dry})
		wantFault(t, err, fault.NoSpace, "node n1: disk full")
	}
	l.wantPlaces("web", "n1/a", "n2/b")
}

func TestRestart_FindsDamageBehindARefusal(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	all := c.taken("web", 2)
	l.damagePacks(all[1])
	l.refuse(fault.Exists, "port taken", "n1")
	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	if err != nil || report.GetCheckpointId() != all[0].GetId() || len(report.GetSkipped()) != 1 {
		t.Fatalf("%v, %v; want the older checkpoint", report, err)
	}
	l.wantPlaces("web", "n2/a", "n3/b")
}

func TestRestart_LostRepositoryIsNoDamage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	newest := c.taken("web", 2)[1]
	for _, a := range l.agents { // n2 has it back, and has not noticed yet
		a.Amend(func(n *api.NodeInfo) { n.RepositoryProblem = "not mounted" })
	}
	l.refuse(fault.Corrupt, "a pack is missing", "n1")
	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	if err != nil || report.GetCheckpointId() != newest.GetId() {
		t.Fatalf("%v, %v; want the newest checkpoint", report, err)
	}
	l.wantPlaces("web", "n2/a", "n2/b")
}

func TestRestart_LostRepositoryCostsNoCheckpoint(t *testing.T) {
	for _, call := range []coordinatortest.Call{coordinatortest.Check, coordinatortest.Create} {
		t.Run(string(call), func(t *testing.T) {
			l := newRig(t, "n1")
			c := l.ready(0)
			c.taken("web", 2)
			if _, err := c.stopCluster("web"); err != nil {
				t.Fatal(err)
			}
			l.agents["n1"].Amend(func(n *api.NodeInfo) { n.RepositoryProblem = "not mounted" })
			l.agents["n1"].Inject(call, coordinatortest.Refuse(fault.Corrupt, "a pack is missing"))
			_, err := c.restart(&api.RestartRequest{Cluster: "web"})
			wantFault(t, err, fault.Unavailable, "not mounted", "a pack is missing")
			if damage := c.events(history.Damage); len(damage) > 0 {
				t.Errorf("damage is on record: %v", damage)
			}
		})
	}
}

// cordonLate cordons n2 during the next check, after guests have been placed on it.
func (c *client) cordonLate() {
	c.rig.agents["n1"].Inject(coordinatortest.Check, func(ctx context.Context, work func() error) error {
		if _, err := c.CordonNode(ctx, &api.CordonNodeRequest{Name: "n2", Cordoned: true}); err != nil {
			c.rig.t.Error(err)
		}
		return work()
	})
}

// The running guests get no lease while the rollback is on record, so it must not check another plan.
func TestRollback_FailsAfterALateCordon(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.taken("web", 1)
	c.cordonLate()
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	wantFault(t, err, fault.Unavailable, "node n2 has just been cordoned")
	l.wantPlaces("web", "n1/a", "n2/b")
	c.wantState("web", up, "")
}

// Without an earlier record, a failure would end the guests.
func TestRollback_WithoutAWayBackOutlastsALateCordon(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	c.taken("web", 1)
	c.stop()
	l.wipe()
	c = l.ready(0)
	c.cordonLate()
	l.refuse(fault.Exists, "port taken", "n1")
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	l.wantPlaces("web", "n3/a", "n3/b")
}
