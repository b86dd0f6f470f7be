package inventory

import (
	"strings"
	"testing"
	"time"

	"fermata/protocol/api"
)

// TestLost_EndsWithARegistration checks that a node which is back does not abort the next round.
func TestLost_EndsWithARegistration(t *testing.T) {
	r := newRegistry(t)
	expired, asked := []*api.NodeInfo{{Name: "n1"}}, time.Now()
	if r.noteLost(expired, asked); r.Lost("n1") == nil {
		t.Fatal("a node without a lease is not lost")
	}
	register(t, r)
	if err := r.Lost("n1"); err != nil {
		t.Errorf("after its registration: %v", err)
	}
	if r.noteLost(expired, asked); r.Lost("n1") != nil {
		t.Error("a list from before its registration made the node lost again")
	}
	if r.noteLost(expired, time.Now().Add(time.Minute)); r.Lost("n1") == nil {
		t.Error("a node whose new lease has expired is not lost")
	}
}

func TestLost_DoesNotTakeAnOldRecordForTheLastHeartbeat(t *testing.T) {
	for age, want := range map[time.Duration]string{6 * time.Minute: "since this leader began", -time.Second: "since 2"} {
		r := newRegistry(t)
		r.noteLost([]*api.NodeInfo{{Name: "n1", LastSeenUnixNs: r.begun.Add(-age).UnixNano()}}, time.Now())
		events, err := r.cfg.History.Entries(t.Context(), func(e *api.HistoryEntry) bool { return e.GetNode() == "n1" })
		if err != nil || len(events) != 1 {
			t.Fatal(events, err)
		}
		for _, said := range []string{events[0].GetText(), r.Lost("n1").Error()} {
			if !strings.Contains(said, want) {
				t.Errorf("%q, want %q", said, want)
			}
		}
	}
}
