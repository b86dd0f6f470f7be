package walker

import (
	"cmp"
	"slices"
	"time"

	"fermata/experiments/walk/internal/rig"
)

// ambush holds a daemon at a point of the first step, causes a fault, and lets the daemon run into it. By the clock, a
// fault would rarely begin between a check and the work that relies on it.
func (a *act) ambush() error {
	fault := a.pick("kill-qemu", "kill-data-plane", "kill-watchdog", "kill-filler", "kill-agent",
		"state-full", "state-absent", "repo-absent")
	if len(a.first.points) == 0 || slices.Contains(a.Without, fault) || a.Ceph && fault == "repo-absent" {
		return errSkipped
	}
	point, victim := a.pointOf(a.first.points)
	h, begun := a.newHold(victim), time.Now()
	if err := h.at(point); err != nil {
		return err
	}
	if !a.awaitHold(h) {
		return cmp.Or(h.release(), errSkipped)
	}
	if victim == a.rig.Head {
		victim = a.busyNode()
	}
	a.log("  %s on %s at %s", fault, victim.Name, point)
	a.blame(fault)
	undo, err := a.cause(fault, victim)
	if err = cmp.Or(h.release(), err); undo != nil {
		err = a.hold(undo, err)
	}
	<-a.over
	a.allowStandFor(fault, begun)
	return err
}

// cause causes the fault of a step on a node. A kill has no undo.
func (a *act) cause(fault string, n *rig.Host) (rig.Undo, error) {
	switch fault {
	case "state-full":
		a.noteVolume(n, rig.State)
		return n.Fill(rig.State, 0)
	case "state-absent":
		a.noteVolume(n, rig.State)
		return n.Hide(a.ctx, rig.State)
	case "repo-absent":
		return n.Hide(a.ctx, rig.Repository)
	}
	return nil, a.killOn(n, map[string]rig.Role{
		"kill-qemu": rig.QEMU, "kill-data-plane": rig.DataPlane, "kill-watchdog": rig.Watchdog,
		"kill-filler": rig.Filler, "kill-agent": rig.Agent,
	}[fault])
}
