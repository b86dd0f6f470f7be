package coordinator_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestLateRefusal_OfAStart(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3", "n4")
	c := l.ready(0)
	c.create("web", "a", "b")
	l.refuseAt(coordinatortest.Create, fault.Internal, "QEMU does not start", "n1")
	l.refuse(fault.Invalid, "no kernel", "n3")
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	l.wantPlaces("web", "n2/a", "n4/b")
}

func TestLateRefusal_OfAllNodesEndsTheStart(t *testing.T) {
	nodes := []string{"n1", "n2", "n3", "n4", "n5"}
	l := newRig(t, nodes...)
	c := l.ready(0)
	c.create("web", "a")
	l.refuseAt(coordinatortest.Create, fault.NoSpace, "disk full", nodes[0])
	l.refuseAt(coordinatortest.Create, fault.Invalid, "no QEMU", nodes[1:]...)
	_, err := c.startCluster("web")
	wantFault(t, err, fault.NoSpace, "n1: disk full", "n2: no QEMU (likewise on n3, n4)", "gave up after 4")
	c.wantState("web", stopped, "disk full")
	l.wantPlaces("web")
}

func TestLateRefusal_DoesNotFailARecovery(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	c.governed("policies: {recovery: {mode: auto}}")
	c.mustCheckpoint("web")
	l.refuseAt(coordinatortest.Create, fault.NoSpace, "disk full", "n1")
	l.end("a", panicked)
	c.awaitEvents("recovery-done", 1)
	l.wantPlaces("web", "n2/a", "n2/b")
	if failed, r := c.events("recovery-failed"), c.recovery(); len(failed) > 0 || r.GetAttempts() != 1 {
		t.Errorf("failures %v, recovery %v; want one attempt", failed, r)
	}
}

// inPlace returns a rig whose nodes end the old guests of a rollback in create-guests. n1 refuses that call.
func inPlace(t *testing.T, refusal coordinatortest.Fault) (*rig, *client) {
	l := newRig(t, "n1", "n2", "n3")
	for _, a := range l.agents {
		a.Amend(func(n *api.NodeInfo) { n.Features = api.Features() })
	}
	c := l.ready(0)
	c.taken("web", 1)
	l.agents["n1"].Inject(coordinatortest.Create, refusal)
	l.agents["n2"].Inject(coordinatortest.Create, coordinatortest.Hang()) // until the refusal cancels it
	return l, c
}

func TestLateRefusal_MovesTheGuestsOfARollbackWithoutItsCaller(t *testing.T) {
	caller, leave := context.WithCancel(t.Context())
	defer leave()
	var l *rig
	l, c := inPlace(t, func(context.Context, func() error) error {
		l.await("n2 has got its call", func() bool { return l.agents["n2"].Calls(coordinatortest.Create) == 2 })
		leave()
		return fault.New(fault.NoSpace, "disk full")
	})
	_, _ = follow(c.Restart(caller, &api.RestartRequest{Cluster: "web", Rollback: true})) // it is cancelled
	c.awaitEvents("restart-done", 1)
	l.wantPlaces("web", "n2/a", "n3/b")
	l.wantFirst("web", 1)
}

func TestLateRefusal_StartsNoGuestBesideOneThatDoesNotEnd(t *testing.T) {
	l, c := inPlace(t, coordinatortest.Refuse(fault.NoSpace, "disk full"))
	l.refuseAt(coordinatortest.Destroy, fault.Internal, "it does not end", "n1")
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	wantFault(t, err, fault.NoSpace, "disk full", "it does not end")
	// n1 may have ended a by now: the reply to its next registration orders that, and the refusal does not apply to it.
	if placed := slices.DeleteFunc(l.guests("web"), func(g string) bool { return g == "n1/a" }); len(placed) > 0 {
		t.Errorf("guests %v exist, although a did not end on n1", placed)
	}
	if n := l.agents["n3"].Calls(coordinatortest.Check); n > 0 {
		t.Errorf("n3 was offered guests %d times, although a did not end on n1", n)
	}
}

// useTiers gives all nodes tiers.
func (l *rig) useTiers() {
	for name, a := range l.agents {
		a.UseTier()
		l.tiered = append(l.tiered, name)
	}
}

func (c *client) mustTransient(cluster string) string {
	c.rig.t.Helper()
	e, err := follow(c.TakeCheckpoint(c.rig.t.Context(), &api.CheckpointRequest{Cluster: cluster, Transient: true}))
	if err != nil || e.GetCheckpoint().GetLevel() != api.LevelTransient {
		c.rig.t.Fatalf("%v, %v; want a transient checkpoint", e, err)
	}
	return e.GetCheckpoint().GetId()
}

func TestRefusal_KeepsATransientCheckpoint(t *testing.T) {
	for _, call := range []coordinatortest.Call{coordinatortest.Stage, coordinatortest.Check, coordinatortest.Create} {
		t.Run(string(call), func(t *testing.T) {
			l := newRig(t, "n1", "n2", "n3")
			l.useTiers()
			c := l.ready(0)
			c.taken("web", 1)
			l.touch("web", "a", 7)
			id := c.mustTransient("web")
			l.refuseAt(call, fault.NoSpace, "disk full", "n1")
			report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
			if err != nil || report.GetCheckpointId() != id || report.GetLevel() != api.LevelTransient ||
				!strings.Contains(strings.Join(report.GetWarnings(), ""), "disk full") {
				t.Fatalf("%v, %v; want %s, and the refusal among the warnings", report, err, id)
			}
			l.wantPlaces("web", "n2/a", "n3/b")
			l.wantFirst("web", 7)
			if l.agents["n3"].Calls(coordinatortest.Stage) == 0 {
				t.Error("n3 has not fetched the part of its guest")
			}
		})
	}
}
