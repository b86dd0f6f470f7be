package member

import (
	"context"
	"testing"
	"time"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// TestRecordChannels_RefusesAGuestThatTheWatchdogMayHaveResumed simulates an agent that was stopped
// (SIGSTOP) for longer than the pause budget, so that it has not seen any ticks.
func TestRecordChannels_RefusesAGuestThatTheWatchdogMayHaveResumed(t *testing.T) {
	s := &session{budget: time.Second, guests: []*guestCut{{
		Guest: &guest.Guest{Spec: &api.GuestSpec{Name: "g1"}},
		phase: stopped, times: timeline{marks: [24]mark{{stepStop, time.Now().Add(-2 * time.Second)}}, count: 1},
	}}}
	if _, err := (savedSession{s}).recordChannels(t.Context()); fault.ClassOf(err) != fault.Deadline {
		t.Errorf("error = %v, want class deadline", err)
	}
}

func TestForsake_AnswersCallsOfARoundThatWasLeft(t *testing.T) {
	left, present := make(chan answer, 1), make(chan answer, 1)
	r := &Rounds{waiting: map[callKey][]chan answer{{round.CallCut, 2}: {left}, {round.CallPrepare, 3}: {present}}}
	r.forsake(3)
	select {
	case a := <-left:
		if fault.ClassOf(a.err) != fault.Stale {
			t.Errorf("answer %v, want class stale", a.err)
		}
	default:
		t.Error("a call of round 2 was not answered when round 3 began")
	}
	if len(present) > 0 || len(r.waiting) != 1 {
		t.Error("the call of round 3 was answered too")
	}
}

// TestEndCut_WaitsForTheWaitForMarkers checks that nothing is left of a cut after endCut.
func TestEndCut_WaitsForTheWaitForMarkers(t *testing.T) {
	plane := &waitingPlane{}
	s := &session{node: &Node{Wire: &wire.Wire{Plane: plane}}, cluster: &guest.Cluster{Name: "c"}}
	if err := s.beginCut(nil, func(string) {}, func(error) {}); err != nil {
		t.Fatal(err)
	}
	s.endCut()
	if !plane.waited {
		t.Error("the cut ended while something still waited for its markers")
	}
}

// waitingPlane is a data plane in which no marker arrives.
type waitingPlane struct {
	dataplane.Plane
	waited bool // WaitMarkers has returned
}

func (*waitingPlane) BeginCut(string, uint64, []string, time.Duration) error { return nil }
func (*waitingPlane) EndCut(string, uint64)                                  {}

func (p *waitingPlane) WaitMarkers(ctx context.Context, _ string, _ uint64) error {
	<-ctx.Done()
	p.waited = true
	return ctx.Err()
}
