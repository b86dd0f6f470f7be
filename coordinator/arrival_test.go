package coordinator_test

import (
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestArrival_EndsGuestsOnlyForConfirmedDamage: a node reports damage while the memory of its guests arrives.
func TestArrival_EndsGuestsOnlyForConfirmedDamage(t *testing.T) {
	for name, tc := range map[string]struct{ named, damaged bool }{
		"newest is intact": {}, "named is intact": {named: true},
		"newest is damaged": {damaged: true}, "named is damaged": {named: true, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRig(t, "n1")
			c, node := l.ready(0), l.agents["n1"]
			all := c.taken("web", 2)
			if _, err := c.stopCluster("web"); err != nil {
				t.Fatal(err)
			}
			req := &api.RestartRequest{Cluster: "web"}
			if tc.named {
				req.From = all[1].GetId()
			}
			node.LazyMemory(&api.MemoryArrival{MissingBytes: 1})
			stream, err := c.Restart(t.Context(), req)
			reach := func(step string) {
				for e := (*api.Event)(nil); err == nil && e.GetStep() != step; {
					e, err = stream.Recv()
				}
			}
			reach("load-memory")
			l.touch("web", "a", 9)
			if tc.damaged {
				l.damagePacks(all[1])
			}
			node.Stall("web", "a", "its memory does not arrive")
			node.LazyMemory(&api.MemoryArrival{MissingBytes: 1, Damaged: true})
			reach("verify")
			node.LazyMemory(nil)
			switch _, err = follow(stream, err); {
			case tc.damaged && tc.named:
				wantFault(t, err, fault.Corrupt, all[1].GetId())
			case err != nil:
				t.Fatal(err)
			case tc.damaged:
				l.wantFirst("web", 1)
			default:
				l.wantFirst("web", 9)
			}
		})
	}
}

func TestRecovery_EndsGuestsOnlyForConfirmedDamage(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c, node := l.ready(0), l.agents["n1"]
	c.governed("policies: {recovery: {mode: auto}}")
	older := c.mustCheckpoint("web")
	l.touch("web", "a", 7)
	origin := c.mustCheckpoint("web")
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	node.Stall("web", "a", "its memory does not arrive")
	node.LazyMemory(&api.MemoryArrival{MissingBytes: 1, Waiting: true, Damaged: true})
	l.await("a verdict", func() bool { return len(c.events("recovery-needed"))+len(c.events("recovery-done")) > 0 })
	l.damagePacks(origin)
	if from := c.awaitEvents("recovery-done", 1)[0].GetOperation().GetCheckpointId(); from != older.GetId() {
		t.Errorf("recovered from %s while it was intact", from)
	}
}
