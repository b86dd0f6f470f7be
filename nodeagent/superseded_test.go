package nodeagent

import (
	"context"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestEndOlder checks that EndOlder destroys the guests of a superseded incarnation, and no others.
func TestEndOlder(t *testing.T) {
	b := newRig(t, 2)
	left := func() int { return len(b.cluster.Guests()) }
	order := func(before, token uint64) error {
		return b.agent.keeper.EndOlder(t.Context(), &api.SupersededIncarnation{
			Fence: &api.Fence{Store: 1, Token: token}, Cluster: "c", BeforeEpoch: before,
		})
	}
	if err := order(1, 5); err != nil || left() != 2 {
		t.Errorf("guests of the current incarnation: %v, %d left, want 2", err, left())
	}
	if err := order(0, 5); fault.ClassOf(err) != fault.Invalid || left() != 2 {
		t.Errorf("order without an epoch: %v, %d left, want class invalid and 2", err, left())
	}
	if err := order(2, 4); fault.ClassOf(err) != fault.Stale || left() != 2 {
		t.Errorf("order of a deposed coordinator: %v, %d left, want class stale and 2", err, left())
	}
	if err := order(2, 5); err != nil || left() != 0 {
		t.Errorf("guests of an earlier incarnation: %v, %d left, want none", err, left())
	}
	records, err := b.agent.host.Journal.Guests()
	if err != nil || len(records) != 0 {
		t.Errorf("journal: %v, %v, want no guests", records, err)
	}
	if err := order(2, 5); err != nil {
		t.Errorf("repeated order: %v, want no error", err)
	}
}

// TestOrders_AreCarriedOut passes an order from a registration's answer to a running agent.
func TestOrders_AreCarriedOut(t *testing.T) {
	b := newRig(t, 1)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.agent.endSuperseded(ctx)
	}()
	b.agent.order([]*api.SupersededIncarnation{{Fence: b.fence, Cluster: "c", BeforeEpoch: 7}})
	b.await("the guest to be destroyed", func() bool { return len(b.cluster.Guests()) == 0 })
	<-b.agent.news // the node registers at once to report it
	stop()
	<-done
}
