package nodeagent

import (
	"testing"

	"fermata/protocol/api"
)

// TestStay_EndsWhileTheImageIsStored lets another program resume one guest of a final round. The node must say so, and
// resume the other guest without waiting for the repository or giving up its image.
func TestStay_EndsWhileTheImageIsStored(t *testing.T) {
	b := newRig(t, 2)
	ctx, id := t.Context(), b.round(2)
	_, err := b.agent.PrepareRound(ctx, &api.PrepareRoundRequest{
		Round: id, Nodes: []string{"n1"}, PauseBudgetMs: 60_000, Cut: api.Cut_CUT_BARRIER, StayMs: 600_000,
	})
	b.need(err)
	_, err = b.agent.CutRound(ctx, &api.CutRoundRequest{Round: id})
	b.need(err)
	heal := b.disk.hang()
	defer heal()
	stored := make(chan error, 1)
	go func() {
		_, err := b.persist(2)
		stored <- err
	}()
	<-b.disk.asked

	b.need(b.machines[0].Continue(ctx))
	if reply, err := b.agent.StayRound(ctx, &api.StayRoundRequest{Round: id}); err != nil || !reply.GetResumed() {
		t.Fatalf("%v, %v; want to hear that a guest has run", reply, err)
	}
	_, err = b.agent.StayRound(ctx, &api.StayRoundRequest{Round: id, RunOn: true})
	b.need(err)
	b.allRun()
	heal()
	b.need(<-stored)
	b.finish(2, true)
	b.nothingCopied()
	b.checkpoint(3)
}
