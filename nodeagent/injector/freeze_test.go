package injector_test

import (
	"errors"
	"io"
	"syscall"
	"testing"

	"fermata/protocol/api"
)

// freeze freezes the guest busy.
func (r *rig) freeze() *api.FaultState {
	r.t.Helper()
	f := r.inject("freeze guests=busy for=1h")
	r.isFrozen()
	return f
}

// isFrozen waits until the guest busy is frozen, and checks that the agent does not report that as a failure.
func (r *rig) isFrozen() {
	r.t.Helper()
	r.await("the guest to freeze", func() bool { return r.frozen("busy") })
	if s := r.status("busy"); s.GetState() != api.GuestState_GUEST_STATE_PAUSED || !s.GetHeld() {
		r.t.Errorf("the agent says %v", s)
	}
}

// checkRollback asks whether a rollback in place is possible.
func (r *rig) checkRollback(image *api.NodeImage) {
	r.t.Helper()
	stream, err := r.node.CheckGuests(r.t.Context(), &api.CheckGuestsRequest{
		ReadData: true, ReadOnce: true,
		Create: &api.CreateGuestsRequest{
			Fence: r.fence, Cluster: r.cluster, Epoch: r.epoch + 1, Guests: r.guests, Images: image.GetGuests(),
			Packs: image.GetPacks(), Memory: api.MemoryLoading_MEMORY_LOADING_LAZY, InPlace: true,
		},
	})
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, io.EOF) {
		r.t.Fatal(err)
	}
}

func TestFreeze_SaysIfTheGuestHasRun(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	start := r.checkpoint()
	var watch *api.FaultState
	for name, thaw := range map[string]func(){
		"a checkpoint":             func() { r.checkpoint() },
		"the check of a rollback":  func() { r.checkRollback(start) },
		"the end of another fault": func() { r.faults(watch) },
		"a new agent": func() {
			r.endAgent(syscall.SIGKILL)
			r.startAgent()
		},
	} {
		watch = r.inject("disk-watch guests=busy for=1h")
		freeze := r.freeze()
		thaw()
		r.isFrozen()
		during, after := r.now(freeze), r.end(freeze)
		if len(during.GetFailures()) != 1 || !during.GetActive() || len(after.GetShortfalls()) != 1 {
			t.Errorf("after %s: %v, and then %v; want a failure in both", name, during, after)
		}
		r.faults(watch)
		r.counts()
	}

	watch = r.inject("disk-watch guests=busy for=1h")
	freeze := r.freeze()
	r.isRefused("disk-stall guests=busy for=1h", "it is frozen")
	if r.now(freeze); !r.frozen("busy") || len(r.end(freeze).GetFailures()) > 0 {
		t.Errorf("%v, want a freeze that nothing has disturbed", r.now(freeze))
	}
	r.faults(watch)

	round := r.prepare(&api.PrepareRoundRequest{Mode: api.CaptureMode_CAPTURE_MODE_LIVE})
	r.isRefused("freeze guests=busy for=1h", "a checkpoint of it is being taken")
	r.complete(round)

	freeze = r.inject("freeze guests=busy for=2s")
	r.endAgent(syscall.SIGKILL)
	r.await("the end of the sentry", func() bool { return len(r.sentries()) == 0 })
	r.startAgent()
	if r.awaitEnd(freeze); len(r.now(freeze).GetFailures()) > 0 {
		t.Errorf("%v, although the agent has come after its end", r.now(freeze))
	}
	r.noTrace()
	r.noDiskTrace()
}

// Nothing waits for a frozen guest, and the guest checks its memory as it counts.
func TestFreeze_EndsWithItsIncarnation(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	for _, way := range []string{api.WayInPlace, api.WayEager} { // the second stops the cluster first
		r.freeze()
		image := r.checkpoint()
		r.isFrozen()
		r.restore(image, way)
		r.noTrace()
		r.counts()
	}

	r.freeze()
	drained := r.round(&api.PrepareRoundRequest{
		Mode: api.CaptureMode_CAPTURE_MODE_LIVE, Cut: api.Cut_CUT_BARRIER, SkewBudgetMs: 30_000, StayMs: 600_000,
	})
	r.restore(drained, api.WayEager)
	r.noTrace()
	r.counts()

	// The agent dies while a round has paused the guest.
	freeze := r.freeze()
	round := r.prepare(&api.PrepareRoundRequest{Mode: api.CaptureMode_CAPTURE_MODE_STOP})
	_, err := r.node.CutRound(t.Context(), &api.CutRoundRequest{Round: round})
	r.must(err)
	r.endAgent(syscall.SIGKILL)
	r.startAgent()
	r.isFrozen()
	r.end(freeze)
	r.counts()
	r.noTrace()
}
