package nodeagent

import (
	"strings"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// endedGuest waits until the agent reports that a guest has ended, and returns the guest's status.
func (b *rig) endedGuest(name string) *api.GuestStatus {
	b.t.Helper()
	var found *api.GuestStatus
	b.await("guest "+name+" to be shown as ended", func() bool {
		info, err := b.agent.Status(b.t.Context())
		if err != nil {
			b.t.Fatal(err)
		}
		for _, g := range info.Guests {
			if g.Name == name && g.State == api.GuestState_GUEST_STATE_DEAD && g.Reason != "" {
				found = g
			}
		}
		return found != nil
	})
	return found
}

// TestEnding_IsKnown lets a guest end by itself. The agent must notice at once, report when and why
// it ended, record that in the journal, and name the guest when it refuses a checkpoint.
func TestEnding_IsKnown(t *testing.T) {
	b := newRig(t, 2)
	before := time.Now()
	b.machines[0].Crash()
	g := b.endedGuest("g1")
	if ended := time.Unix(0, g.EndedUnixNs); g.Reason != "it crashed" || ended.Before(before) || ended.After(time.Now()) || g.Epoch != 1 {
		t.Errorf("status %v, want the reason and the time of its end", g)
	}
	select {
	case <-b.agent.news:
	case <-time.After(stepBudget):
		t.Error("the coordinator does not learn of the end before the next heartbeat")
	}
	records, err := b.agent.host.Journal.Guests()
	if err != nil {
		t.Fatal(err)
	}
	if e := records[0].Ending; e == nil || e.Why != "it crashed" || e.UnixNS != g.EndedUnixNs || records[1].Ending != nil {
		t.Errorf("journal %+v, want the end of the first guest only", records)
	}
	_, err = b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 1000})
	text := "guest g1 on node n1 has ended (it crashed at " + time.Unix(0, g.EndedUnixNs).UTC().Format(time.RFC3339) + "); use `fermata rollback c`"
	if fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), text) {
		t.Errorf("checkpoint: %v, want class invalid and %q", err, text)
	}
}

// TestEnding_OnPurposeIsNone checks that a guest that was destroyed does not count as one that has
// ended by itself.
func TestEnding_OnPurposeIsNone(t *testing.T) {
	b := newRig(t, 1)
	g := b.cluster.Guests()[0]
	if err := b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}); err != nil {
		t.Fatal(err)
	}
	if e := b.cluster.Ending(g); e != nil {
		t.Errorf("a guest that was destroyed is recorded as having ended by itself: %+v", e)
	}
}
