package round_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"fermata/protocol/round"
)

// finalRound drives the only member of a final round, which lets its guests stay for three ticks.
type finalRound struct {
	*round.Member
	t *testing.T
}

const finalEpoch, finalToken = 4, 7

// newFinalRound returns when the guests stay.
func newFinalRound(t *testing.T) finalRound {
	m, err := round.NewMember(round.MemberConfig{Cluster: "c", Node: "n", Tick: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	f := finalRound{m, t}
	f.call(round.CallPrepare, round.OutcomeNone)
	f.GuestsPrepared(finalEpoch)
	f.call(round.CallCut, round.OutcomeNone)
	f.GuestsStopped(finalEpoch)
	f.StateSaved(finalEpoch)
	f.want(round.PrepareGuests, round.GateAndDrain, round.StopGuests, round.SendMarkers, round.SaveState,
		round.RecordChannels, round.KeepStopped)
	f.GuestsKept(finalEpoch)
	return f
}

func finalRequest(call round.Call, e round.Epoch) round.Request {
	return round.Request{
		Call: call, Round: round.ID{Cluster: "c", Epoch: e}, Token: finalToken, To: "n", Members: []round.NodeID{"n"},
		Options: round.Options{PauseBudget: time.Minute, Cut: round.CutBarrier, Stay: 3 * time.Second},
	}
}

func (f finalRound) call(call round.Call, o round.Outcome) {
	f.t.Helper()
	req := finalRequest(call, finalEpoch)
	req.Outcome = o
	if err := f.Step(req); err != nil {
		f.t.Fatal(err)
	}
}

func (f finalRound) commit() {
	f.call(round.CallPersist, round.OutcomeNone)
	f.PersistDone(finalEpoch, nil)
	f.call(round.CallFinish, round.Committed)
	f.want(round.StartPersist, round.KeepImage)
}

// want checks the actions since its last call.
func (f finalRound) want(kinds ...round.ActionKind) {
	f.t.Helper()
	var got []round.ActionKind
	for f.HasReady() {
		for _, a := range f.Ready().Actions {
			got = append(got, a.Kind)
		}
	}
	if !slices.Equal(got, kinds) {
		f.t.Fatalf("actions %v, want %v", got, kinds)
	}
}

func TestStay_LastsWhileItsCoordinatorProlongsIt(t *testing.T) {
	f := newFinalRound(t)
	f.commit()
	for range 5 {
		f.Tick()
		f.Tick()
		if !f.Prolong(finalEpoch, finalToken) {
			t.Fatal("the guests no longer stay")
		}
	}
	f.Tick()
	f.Tick()
	if f.Prolong(finalEpoch, finalToken+1) || f.Prolong(finalEpoch-1, finalToken) {
		t.Error("another coordinator, or another round, prolongs the stay")
	}
	f.want()
	f.Tick()
	f.want(round.ResumeGuests)
	f.StepFailed(finalEpoch, round.StepResume, "no answer")
	f.Tick()
	f.want(round.ResumeGuests)
	if f.Prolong(finalEpoch, finalToken) || f.GiveUpGuests() || !f.Stopped() {
		t.Error("guests that are being resumed count as staying, or as running")
	}
	if f.GuestsResumed(finalEpoch); f.Stopped() {
		t.Error("the guests run, but count as stopped")
	}
}

func TestStay_EndsTheRoundIfItEndsBeforeTheImageIsDurable(t *testing.T) {
	f := newFinalRound(t)
	f.call(round.CallPersist, round.OutcomeNone)
	if f.GiveUpGuests() {
		t.Error("guests without an image are given up")
	}
	f.Wake(finalEpoch, finalToken)
	f.want(round.StartPersist, round.Abandon, round.ResumeGuests, round.DiscardImage)
}

func TestRunOn_ResumesGuestsAndKeepsTheirImage(t *testing.T) {
	f := newFinalRound(t)
	f.call(round.CallPersist, round.OutcomeNone)
	f.RunOn(finalEpoch-1, finalToken)
	f.RunOn(finalEpoch, finalToken-1)
	if f.want(round.StartPersist); f.HasResumed(finalEpoch) {
		t.Error("an older round or coordinator has ended the stay")
	}
	f.RunOn(finalEpoch, finalToken)
	f.RunOn(finalEpoch, finalToken)
	f.want(round.ResumeGuests)
	f.GuestsResumed(finalEpoch)
	f.PersistDone(finalEpoch, nil)
	f.call(round.CallFinish, round.Committed)
	if f.want(round.KeepImage); !f.HasResumed(finalEpoch) || f.Stopped() || f.GiveUpGuests() {
		t.Error("guests that run count as staying")
	}
}

func TestRunOn_DoesNotDelayAnAbort(t *testing.T) {
	f := newFinalRound(t)
	f.call(round.CallPersist, round.OutcomeNone)
	f.RunOn(finalEpoch, finalToken)
	f.call(round.CallFinish, round.Aborted)
	f.want(round.StartPersist, round.ResumeGuests, round.Abandon, round.ResumeGuests, round.DiscardImage)
}

func TestStay_EndsBeforeTheNextRound(t *testing.T) {
	f := newFinalRound(t)
	f.commit()
	if err := f.Step(finalRequest(round.CallPrepare, finalEpoch+1)); !errors.Is(err, round.ErrBusy) {
		t.Errorf("the next round: %v", err)
	}
	f.want(round.ResumeGuests)
}

func TestGiveUpGuests_ResumesThemNeverAgain(t *testing.T) {
	f := newFinalRound(t)
	f.commit()
	if !f.GiveUpGuests() {
		t.Fatal("the guests have not stayed")
	}
	f.StepFailed(finalEpoch, round.StepAbort, "the cluster ends")
	f.Wake(finalEpoch, finalToken)
	if f.RunOn(finalEpoch, finalToken); f.HasResumed(finalEpoch) {
		t.Error("guests that are being ended would make the other members resume theirs")
	}
	for range 5 {
		f.Tick()
	}
	f.want(round.DropGuests)
}
