package injector_test

import (
	"testing"

	"fermata/protocol/api"
)

// stay cuts a final round, and returns while its guests are paused.
func (r *rig) stay() *api.Round {
	r.t.Helper()
	round := r.prepare(&api.PrepareRoundRequest{
		Mode: api.CaptureMode_CAPTURE_MODE_LIVE, Cut: api.Cut_CUT_BARRIER, SkewBudgetMs: 30_000, StayMs: 600_000,
	})
	_, err := r.node.CutRound(r.t.Context(), &api.CutRoundRequest{Round: round})
	r.must(err)
	return round
}

func TestFinalRound_LetsGuestsGoOnUnharmed(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootPair()
	r.step("frames", testFramesDuringStay)
	r.step("image", testRunOn)
}

// testFramesDuringStay sends a paused guest more than the queue of an open card takes.
func testFramesDuringStay(r *rig) {
	const frames, unanswered = 1500, frameType + 1
	card := func() *api.NICStatus { return r.status("busy").GetNics()[0] }
	round := r.stay()
	want := card().GetFramesSent() + frames
	r.write(frames, unanswered, 1500)
	_, err := r.node.FinishRound(r.t.Context(), &api.FinishRoundRequest{Round: round})
	r.must(err)
	r.await("the guest to get its frames", func() bool {
		c := card()
		return c.GetFramesSent() >= want || c.GetFramesDropped() > 0
	})
	if c := card(); c.GetFramesDropped() > 0 {
		r.t.Errorf("the guest goes on without some of its frames: %v", c)
	}
}

// testRunOn lets the guests write to their memory between the cut of a final round and the storing of its image.
func testRunOn(r *rig) {
	round := r.stay()
	_, err := r.node.StayRound(r.t.Context(), &api.StayRoundRequest{Round: round, RunOn: true})
	r.must(err)
	r.counts()
	r.restore(r.complete(round), api.WayEager)
	r.counts() // it checks its memory against its registers
}
