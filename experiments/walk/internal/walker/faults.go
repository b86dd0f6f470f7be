package walker

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
)

func (a *act) node() *rig.Host { return plan.Pick(a.rand, a.rig.Nodes...) }

// busyNode chooses a node with a guest of the cluster.
func (a *act) busyNode() *rig.Host { return a.nodeNamed(a.guest().GetNode()) }

func (w *walker) nodeNamed(name string) *rig.Host {
	return w.rig.Nodes[slices.IndexFunc(w.rig.Nodes, func(n *rig.Host) bool { return n.Name == name })]
}

func (a *act) host() *rig.Host { return plan.Pick(a.rand, a.rig.Hosts()...) }

// hold lets a fault last for a moment, or at times for longer than a lease, and undoes it.
func (a *act) hold(undo rig.Undo, err error) error {
	if err != nil {
		return err
	}
	a.ready()
	moment := a.lease() / 10
	if a.shared {
		moment = a.lease() / 2
	}
	a.sleep(plan.Pick(a.rand, moment, moment, moment, a.lease()*3/2))
	a.log("  the fault ends")
	return undo()
}

// holdOn holds a fault on one of the hosts, or on all.
func (a *act) holdOn(hosts []*rig.Host, strike func(*rig.Host) (rig.Undo, error)) error {
	if a.oneIn(2) {
		hosts = []*rig.Host{plan.Pick(a.rand, hosts...)}
	}
	undoAll := func() error { return nil }
	for _, h := range hosts {
		undo, err := strike(h)
		if err != nil {
			return err
		}
		undoOthers := undoAll
		undoAll = func() error { return errors.Join(undo(), undoOthers()) }
	}
	return a.hold(undoAll, nil)
}

// away notes that others may not reach the daemon of a host.
func (a *act) away(h *rig.Host, why string) {
	a.harmed(h, why)
	a.note(func(t *turn) { t.Unended = append(t.Unended, h.Name) })
}

// harmed notes a fault on a host whose daemon goes on.
func (a *act) harmed(h *rig.Host, why string) {
	a.log("  %s: %s", h.Name, why)
	a.note(func(t *turn) { t.Away = append(t.Away, h.Name) })
}

// cancel presses Ctrl-C, often while the step waits for a node. By the clock alone, it would rarely hit a short phase.
func (a *act) cancel() error {
	thaw, delay := func() error { return nil }, a.moment()
	if !a.oneIn(3) {
		h := a.busyNode()
		a.away(h, "hangs until Ctrl-C")
		thaw, delay = h.Freeze(), a.usual
	}
	if a.ready(); a.first.traits&lengthy != 0 { // it is under way already
		delay /= 16
	}
	if a.sleep(delay); a.isOver() {
		return cmp.Or(thaw(), errSkipped)
	}
	a.interrupt()
	a.sleep(min(a.usual/2, a.lease()))
	return thaw()
}

// kill kills the processes with a role on one host that has any.
func kill(role rig.Role) func(*act) error {
	return func(a *act) error {
		hosts := a.rig.Hosts()
		for _, i := range a.rand.Perm(len(hosts)) {
			if a.killOn(hosts[i], role) == nil {
				return nil
			}
		}
		return errSkipped
	}
}

func (a *act) killOn(h *rig.Host, role rig.Role) error {
	switch {
	case !h.Kill(role):
		return errSkipped
	case role == rig.Agent:
		a.away(h, "killed")
	default:
		a.harmed(h, "killed")
	}
	a.note(func(t *turn) { t.mayFall, t.Lossy = t.mayFall || role == rig.QEMU, t.Lossy || role == rig.DataPlane })
	return nil
}

// killFiller first makes sure that there is one, unless it disturbs another step.
func (a *act) killFiller() error {
	if !a.shared {
		if err := a.restore("rollback", "", a.lazily()+a.placement()); err != nil {
			return err
		}
	}
	for {
		if err := kill(rig.Filler)(a); err == nil || !a.shared || a.isOver() {
			return err
		}
		a.sleep(50 * time.Millisecond)
	}
}

func (a *act) killSentry() error {
	if err := a.injectGuest(); err != nil {
		return err
	}
	return kill(rig.Sentry)(a)
}

// killNode cuts the power of a node. Its tier is in memory, or on a disk.
func (a *act) killNode() error {
	n, wipe := a.node(), !a.oneIn(3)
	a.away(n, "power cut")
	a.note(func(t *turn) { t.mayFall = true })
	powerOn, err := n.PowerOff(a.ctx)
	if err = errors.Join(err, n.Wipe(rig.Memory)); wipe {
		a.log("  %s: tier lost", n.Name)
		a.note(func(t *turn) { t.Wiped = append(t.Wiped, n.Name) })
		err = errors.Join(err, n.Wipe(rig.Tier))
	}
	return a.hold(powerOn, err)
}

func (a *act) freeze() error {
	h := a.host()
	a.away(h, "hangs")
	return a.hold(h.Freeze(), nil)
}

func (a *act) cutOff() error {
	h := a.host()
	a.away(h, "cut off")
	a.note(func(t *turn) { t.Lossy = t.Lossy || h != a.rig.Head })
	return a.hold(h.Unplug())
}

func fill(v rig.Volume) func(*act) error {
	return func(a *act) error {
		free := plan.Pick[uint64](a.rand, 0, 0, 4, 64)
		return a.holdOn(a.rig.Nodes, func(h *rig.Host) (rig.Undo, error) {
			a.log("  %s has %d free pages", h.Dir(v), free)
			a.noteVolume(h, v)
			return h.Fill(v, free)
		})
	}
}

func hide(v rig.Volume) func(*act) error {
	return func(a *act) error {
		hosts := a.rig.Nodes
		if v == rig.Repository {
			hosts = a.rig.Hosts()
		}
		return a.holdOn(hosts, func(h *rig.Host) (rig.Undo, error) {
			a.log("  %s lacks %s", h.Name, h.Dir(v))
			a.noteVolume(h, v)
			return h.Hide(a.ctx, v)
		})
	}
}

// noteVolume notes that a node ends no guests without its journal.
func (a *act) noteVolume(h *rig.Host, failing rig.Volume) {
	if failing == rig.State {
		a.note(func(t *turn) { t.Unended = append(t.Unended, h.Name) })
	}
}

// restoreEtcd makes etcd forget more checkpoints than a command is repeated. The next one must succeed.
func (a *act) restoreEtcd() error {
	resume := func(err error) error {
		if a.disturbed = time.Now(); err != nil {
			return err
		}
		return a.rest(a.ctx, a.rand)
	}
	if err := resume(a.rig.SaveEtcd(a.ctx)); err != nil {
		return err
	}
	level := "--transient"
	if a.Settings.TierMiB == 0 {
		level = ""
	}
	for range plan.Pick(a.rand, 1, maxRepeats+4) {
		if err := a.take(level); err != nil {
			return err
		}
	}
	if err := a.await(a.ctx, model.Stuck, func() error { return a.readEvents(a.ctx) }); err != nil {
		return err
	}
	err := a.rig.RestoreEtcd(a.ctx)
	a.turn.EtcdLost, a.history.number = time.Now(), 0
	if err := resume(err); err != nil {
		return err
	}
	return a.take(a.pick("", level))
}
