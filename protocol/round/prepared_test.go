package round_test

import (
	"testing"
	"time"

	"fermata/protocol/round"
)

func TestMember_StaysPreparedWhileTheCoordinatorCalls(t *testing.T) {
	const silence = 3
	m, err := round.NewMember(round.MemberConfig{Cluster: "c", Node: "a", Tick: time.Second, SilenceTicks: silence})
	if err != nil {
		t.Fatal(err)
	}
	prepare := func() {
		err := m.Step(round.Request{
			Call: round.CallPrepare, Round: round.ID{Cluster: "c", Epoch: 2}, Token: 1, To: "a",
			Members: []round.NodeID{"a", "b"}, Options: round.Options{PauseBudget: time.Second},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	prepare()
	m.GuestsPrepared(2)
	for range 2 * silence {
		m.Tick()
		prepare()
	}
	if m.Phase() != round.MemberPrepared {
		t.Errorf("phase %s, want prepared", m.Phase())
	}
	for range silence {
		m.Tick()
	}
	if m.Phase() != round.MemberFailed {
		t.Errorf("phase %s after the calls have ended, want failed", m.Phase())
	}
}
