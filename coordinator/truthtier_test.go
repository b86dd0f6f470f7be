package coordinator_test

import (
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestState_WithTiersIsTheSameEverywhere(t *testing.T) {
	l, clock := newTimedRig(t, "n1", "n2")
	l.useTiers()
	w := newWitness(l)
	goOn := make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(make(chan struct{}), goOn))
	w.scheduled("web", "{every: never, transient: 1m}", "a")
	l.await("the first checkpoint", func() bool {
		clock.Advance(time.Second) // it may have had to wait for its turn
		return l.agents["n1"].Calls(coordinatortest.Persist) > 0
	})
	clock.Advance(time.Hour) // the first stable checkpoint takes so long
	w.wantCluster("running", "", true)
	if every := w.gauge("cluster_checkpoint_interval_seconds", api.LevelTransient); every != 0 {
		t.Errorf("transient checkpoints are overdue every %v s, although they have no base yet", every)
	}
	close(goOn)
	l.await("a transient checkpoint", func() bool {
		c, err := l.store.Cluster(t.Context(), "web")
		if err == nil && len(c.Tier.Kept) > 0 {
			return true
		}
		clock.Advance(time.Second)
		return false
	})
	w.wantCluster("running", "", true)

	l.cut["n2"]() // the clock stands still, so no round notices that
	w.wantCluster("running", "unprotected", true)
}

func TestState_OfALastDrainIsTheSameEverywhere(t *testing.T) {
	l, clock := newTimedRig(t, "n1", "n2")
	l.useTiers()
	w := newWitness(l)
	w.taken("web", 1)
	w.mustTransient("web")
	l.refuseAt(coordinatortest.Drain, fault.NoSpace, "disk full", "n1")
	for _, guest := range []string{"a", "b"} {
		l.end(guest, poweredOff)
	}
	w.wantCluster("ended", "drain_failed", false)
	if _, err := w.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	w.wantCluster("stopped", "drain_failed", false)
	l.agents["n1"].Heal()
	l.await("the drain", func() bool {
		clock.Advance(time.Minute)
		return len(l.committed("web")) == 2
	})
	w.wantCluster("stopped", "", false)
}
