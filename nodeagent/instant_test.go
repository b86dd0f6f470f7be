package nodeagent

import (
	"context"
	"testing"
	"time"

	"fermata/protocol/api"
)

func TestCutRound_BeginsNoEarlierThanItsInstant(t *testing.T) {
	b := newRig(t, 1)
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
		Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds()),
	})
	if err != nil {
		t.Fatal(err)
	}
	const lead = 200 * time.Millisecond
	req, asked := &api.CutRoundRequest{Round: b.round(2)}, time.Now()
	req.SetInstant(asked.Add(time.Hour), asked.Add(time.Hour-lead)) // the coordinator's clock is far ahead
	b.machines[0].onStop = func(context.Context) error {
		if after := time.Since(asked); after < lead {
			t.Errorf("the guest was stopped after %s, want %s or more", after, lead)
		}
		return nil
	}
	if _, err := b.agent.CutRound(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	b.allRun()
	b.finish(2, false)
}
