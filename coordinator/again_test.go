package coordinator_test

import (
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestCheckpoint_IsTakenAgainOnlyForAMissingPack(t *testing.T) {
	missing := "persist: 7f.pack: " + repository.ErrPackMissing.Error()
	for name, tt := range map[string]struct {
		text             string
		refusals, rounds int
		want             fault.Class
	}{
		"three times":   {missing, 3, 4, fault.None},
		"every time":    {missing, 9, 4, fault.Aborted},
		"another cause": {"persist: a guest has died", 1, 1, fault.Aborted},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRig(t, "n1")
			c := l.ready(0)
			c.running("web", "a")
			for range tt.refusals {
				l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.Aborted, tt.text))
			}
			_, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", RequestId: "one"}))
			if rounds := l.agents["n1"].Calls(coordinatortest.Persist); fault.ClassOf(err) != tt.want || rounds != tt.rounds {
				t.Errorf("%v after %d rounds, want class %s after %d", err, rounds, tt.want, tt.rounds)
			}
			stored, err := l.store.Cluster(t.Context(), "web")
			if k := stored.Checkpoints; err != nil || k.Full.Mean != 0 || k.Incremental.Mean != 0 {
				t.Errorf("%+v, %v; want no estimate from spoilt rounds", k, err)
			}
		})
	}
}

func TestTransient_ThatWentToTheRepositoryIsNotRepeated(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.useTiers()
	c := l.ready(0)
	c.running("web", "a", "b")
	for range 2 { // the answer to the first request may be lost
		taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{RequestId: "last", Transient: true})
		if err != nil || !taken.GetFinal() || len(l.committed("web")) != 1 {
			t.Fatalf("%v, %v; want one final checkpoint in the repository", taken, err)
		}
	}
}
