package walker

import (
	"cmp"
	"slices"
	"time"

	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
)

// stallTime is long enough for a busy guest to fill the queue of a paused one, and for its port to give up on that.
const stallTime = 3 * time.Second

// slowStorage lets one node take seconds to store its part of a checkpoint. Mostly something else happens meanwhile,
// which by the clock would rarely hit that phase. While the cluster is half paused, the storage stays slow for long
// enough to show whether Fermata resumes the paused guests before the storage is done.
func (a *act) slowStorage() error {
	if !slices.Contains(a.first.points, failpoint.AgentAfterPersist) {
		return errSkipped
	}
	slow := a.busyNode()
	h, point := a.newHold(slow), plan.Pick(a.rand, failpoint.AgentBeforePersist, failpoint.AgentAfterPersist)
	if err := h.at(point); err != nil {
		return err
	}
	if !a.awaitHold(h) {
		return cmp.Or(h.release(), errSkipped)
	}
	a.log("  %s stores slowly", slow.Name)
	if point == failpoint.AgentBeforePersist && a.first.traits&onFinal == 0 && a.Settings.FloodsAWaitingGuest() {
		a.noteStarved()
	}
	a.sleep(a.lease() / 3) // the others finish
	name := a.pick("", "cancel", "cancel", "kill-coordinator", "kill-agent", "kill-agent", "kill-agent", "kill-agent")
	if !slices.Contains(a.Without, name) {
		a.meanwhile(name, slow)
	}
	a.sleep(stallTime)
	end := time.Now().Add(a.maxStand() + time.Second)
	for a.isHalfPaused() && !a.isOver() && time.Now().Before(end) && name != "kill-coordinator" {
		a.sleep(100 * time.Millisecond)
	}
	return h.release()
}

// meanwhile causes a fault that spares the slow node.
func (a *act) meanwhile(fault string, slow *rig.Host) {
	guests := a.clusterNamed(a.cluster).GetGuests()
	other := slices.IndexFunc(guests, func(g *api.GuestStatus) bool { return g.GetNode() != slow.Name })
	kill := func(h *rig.Host) {
		a.blame(fault)
		a.away(h, "killed")
		h.KillDaemon()
	}
	switch {
	case fault == "cancel":
		a.log("  Ctrl-C")
		a.blame(fault)
		a.interrupt()
	case fault == "kill-coordinator":
		a.allowStandFor(fault, time.Now())
		kill(a.rig.Head)
	case fault == "kill-agent" && other >= 0: // all cuts are over, so this gives no guest leave to stand
		kill(a.nodeNamed(guests[other].GetNode()))
	}
}
