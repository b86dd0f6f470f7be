package guest

import (
	"testing"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
)

func newClusterAndGuest() (*Cluster, *Guest) {
	return NewHost(Config{}).newCluster(journal.Cluster{Name: "c"}), &Guest{Spec: &api.GuestSpec{Name: "g1", MemoryBytes: 1}}
}

// TestGuestState_FromCreationToDestruction includes late answers of the guest's monitor, which must
// not bring the guest back.
func TestGuestState_FromCreationToDestruction(t *testing.T) {
	c, g := newClusterAndGuest()
	type view struct {
		complete, leftovers, lost int
		memory                    int64
		stalled                   bool
	}
	check := func(state guestState, want view) {
		t.Helper()
		got := view{len(c.Guests()), len(c.Leftovers()), len(c.Lost()), c.Memory(), c.stallOf(g) != nil}
		if g.state != state || got != want {
			t.Fatalf("guest is %s with %+v, want %s with %+v", g.state, got, state, want)
		}
	}
	answerLate := func() {
		c.endStall(g)
		c.setStall(g, &stall{})
	}
	c.Add(g)
	check(creating, view{leftovers: 1, memory: 1})
	c.Complete(g)
	check(healthy, view{complete: 1, memory: 1})
	c.setStall(g, &stall{})
	check(stalled, view{complete: 1, memory: 1, stalled: true})
	c.setEnding(g, &journal.Ending{})
	answerLate()
	check(ended, view{complete: 1, memory: 1})
	for range 2 { // the first destruction fails
		c.SetAside(g)
		answerLate()
		check(dead, view{leftovers: 1, lost: 1, memory: 1})
	}
	c.Forget(g)
	answerLate()
	check(unlisted, view{})
}

// idleRounds is a member without a round in progress.
type idleRounds struct{ Rounds }

// TestClusterState_MemberAndRunningAreIndependent tries every allowed event in every state.
func TestClusterState_MemberAndRunningAreIndependent(t *testing.T) {
	for from, events := range clusterStates {
		for e, to := range events {
			member := e == joinRounds || from.hasMember() && e != leaveRounds
			running := e == letRun || from.isRunning() && e != reset
			if to.hasMember() != member || to.isRunning() != running {
				t.Errorf("%q leads from %s to %s, want a state with member %t and running %t", e, from, to, member, running)
			}
		}
	}
}

func TestState_ForbiddenTransitionPanics(t *testing.T) {
	for name, steps := range map[string]func(*Cluster, *Guest){
		"complete a lost guest":   func(c *Cluster, g *Guest) { c.SetAside(g); c.Complete(g) },
		"forget a complete guest": func(c *Cluster, g *Guest) { c.Complete(g); c.Forget(g) },
		"add a second member":     func(c *Cluster, _ *Guest) { c.SetRounds(idleRounds{}); c.SetRounds(idleRounds{}) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("the transition was allowed")
				}
			}()
			steps(newClusterAndGuest())
		})
	}
}
