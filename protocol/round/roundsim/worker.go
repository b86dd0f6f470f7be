package roundsim

import (
	"fmt"

	"fermata/protocol/cut"
	"fermata/protocol/round"
)

// work begins the next action unless one is in progress.
func (n *node) work() {
	n.overtake()
	a, ok := n.worker.queue.Next()
	if !ok {
		return
	}
	n.overtake()
	if a.Kind == round.GateAndDrain || a.Kind == round.CutGuests {
		n.guest.gated = true
		n.w.check.Gated(a.Round.Epoch, n.w.now)
	}
	takes := n.w.some(8)
	undoes := a.Kind == round.ResumeGuests || a.Kind == round.DiscardImage || a.Kind == round.KeepImage || a.Kind == round.ForgetImage
	if !undoes && n.w.chance(n.w.cfg.SlowStep) {
		takes *= 50
	}
	fails := !undoes && n.w.chance(n.w.cfg.StepFailure)
	if a.Kind == round.CutGuests && takes > pauseTicks*tick {
		takes, fails = pauseTicks*tick, true // the driver ends the pause within its budget
	}
	gen, incarnation := n.worker.gen, n.gen
	cancelled := func() bool { return gen != n.worker.gen || incarnation != n.gen }
	n.w.after(takes, func() {
		if cancelled() {
			return
		}
		n.w.logf("%s: %s", n.name, a)
		answer, failure := func() {}, "injected"
		if !fails {
			answer, failure = n.carryOut(a)
		}
		if cancelled() { // a link may break when a marker is sent
			return
		}
		n.worker.queue.Done(failure != "")
		if failure != "" {
			n.w.logf("%s: %s fails: %s", n.name, a, failure)
			answer = func() { n.member.StepFailed(a.Round.Epoch, a.Kind.Step(), failure) }
		}
		n.input(answer)
		n.work()
	})
}

// carryOut makes an action take effect. It returns a function that reports the result to the
// member, or the reason why the action fails.
func (n *node) carryOut(a round.Action) (answer func(), failure string) {
	w, e := n.w, a.Round.Epoch
	answer = func() {} // some actions have no answer
	switch a.Kind {
	case round.PrepareGuests:
		n.saving, n.recorded, n.cutOpen, n.members = nil, nil, e, a.Members
		n.flush = flush{}
		n.closeChannels()
		answer = func() { n.member.GuestsPrepared(e) }
	case round.StopGuests:
		n.guest.stopped = true
		failure = n.passCut(e)
		answer = func() { n.member.GuestsStopped(e) }
	case round.CutGuests:
		if failure = n.passCut(e); failure != "" {
			break
		}
		n.saving = n.takeImage()
		w.check.Saved(n.name, e)
		n.run()
		w.stats.ColouredCuts++
		answer = func() { n.member.GuestsCut(e) }
	case round.SendMarkers:
		failure = n.sendMarkers(e, a.Members)
		if w.cfg.Kernel {
			n.flush.marked, n.flush.peers = true, a.Members
			w.after(0, n.closeChannels)
		}
	case round.SaveState:
		n.saving = n.takeImage()
		w.check.Saved(n.name, e)
		answer = func() { n.member.StateSaved(e) }
	case round.RecordChannels:
		if n.saving == nil {
			n.saving = n.takeImage() // happens only if a test breaks the member
		}
		n.recordChannels()
	case round.ResumeGuests:
		n.resume()
		answer = func() { n.member.GuestsResumed(e) }
	case round.KeepStopped:
		n.keepStopped(e)
		answer = func() { n.member.GuestsKept(e) }
	case round.StartPersist:
		n.durable[e], n.saving = n.saving, nil
		w.check.Persisted(n.name, e)
		answer = func() { n.member.PersistDone(e, []byte("image")) }
	case round.KeepImage:
		w.check.Keeps(n.name, e)
		if n.member.Stays(e) {
			w.stats.CommittedStays++
		}
	case round.DiscardImage:
		n.saving = nil
		n.endCut()
		delete(n.durable, e)
		w.check.Discards(n.name, e)
	case round.ForgetImage:
		n.saving = nil
	}
	return answer, failure
}

// passCut makes the guest pass its point. It returns the reason if the guest can no longer be cut.
func (n *node) passCut(e round.Epoch) (failure string) {
	if cut.Orphan(uint64(e), uint64(n.guest.newest)) {
		n.w.stats.Orphans++
		return fmt.Sprintf("guest has already received a frame of epoch %d", n.guest.newest)
	}
	n.guest.epoch, n.cutOpen = e, e // the cut is open already, unless a test breaks the member
	n.w.check.Stopped(n.name, e)
	n.recorded = make(map[round.NodeID][]int)
	for _, fr := range n.guest.held {
		n.record(fr)
	}
	return ""
}

// sendMarkers sends a marker to each member, behind the last frame that the guest sent before its
// point. It returns the reason if the guest has not passed its point yet.
func (n *node) sendMarkers(e round.Epoch, members []round.NodeID) (failure string) {
	n.w.fail(n.w.check.Marks(n.name, e, n.guest.epoch == e))
	if !cut.Silent(uint64(e), uint64(n.guest.epoch)) {
		return "guest has not been cut"
	}
	for _, to := range members {
		n.w.sendMarker(n.name, to, e)
	}
	return ""
}

func (n *node) takeImage() *image {
	img := &image{sent: make(map[round.NodeID]int), received: make(map[round.NodeID][]int)}
	for _, other := range n.w.names {
		if other != n.name {
			img.sent[other] = n.w.links[linkID{n.name, other}].sent
			img.received[other] = append([]int(nil), n.guest.received[other]...)
		}
	}
	return img
}

func (n *node) recordChannels() {
	n.saving.channels, n.saving.flushed = true, n.flush.closed
	if n.recorded != nil {
		n.saving.recorded = n.recorded
	}
	n.recorded = nil
}

func (n *node) resume() {
	if n.guest.gated && len(n.w.names) > 1 {
		n.w.stats.BarrierCuts++
	}
	n.run()
	n.endCut()
}

// run lets the guest run.
func (n *node) run() {
	n.guest.stopped, n.guest.gated, n.guest.stays = false, false, 0
	n.deliver()
}

// endCut ends the open cut, and delivers the frames that waited for the guest's point.
func (n *node) endCut() {
	n.cutOpen, n.members, n.recorded, n.guest.early = 0, nil, nil, 0
	n.flush = flush{}
	n.deliver()
}
