package tiers

import (
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/tier"
)

func TestCommit_SpacesTheDrainsOfACrowdedTier(t *testing.T) {
	clock, s, drains := clockwork.NewFakeClock(), &spec.Spec{}, 0
	s.Policies.Checkpoint.Every = spec.Interval(10 * time.Minute)
	o, c := &Outcome{Tiers: &Tiers{Clock: clock}, Scheduled: s}, &store.Cluster{}
	for epoch := uint64(1); epoch <= 300; epoch++ {
		if err := o.commit(c, tier.Checkpoint{Epoch: epoch}, []*api.NodeImage{{Crowded: true}}); err != nil {
			t.Fatal(err)
		}
		if c.Tier.Urgent {
			c.Tier.Ledger, c.Tier.Urgent, drains = c.Tier.BeginDrain().Drained(epoch), false, drains+1
		}
		clock.Advance(time.Second)
	}
	if drains != 4 {
		t.Errorf("%d drains in five minutes, want 4", drains)
	}
}
