package walker

import (
	"fermata/experiments/walk/internal/rig"
)

// onStorage skips a fault of the repository while CephFS has another, which could keep it from being undone.
func onStorage(fault func(*act) error) func(*act) error {
	return func(a *act) error {
		if a.Ceph {
			if !a.storage.TryLock() {
				return errSkipped
			}
			defer a.storage.Unlock()
		}
		return fault(a)
	}
}

// outage begins a fault of CephFS.
type outage func(*act) (rig.Undo, error)

func (o outage) hold(a *act) error { return a.hold(o(a)) }

func (a *act) freezeServer() (rig.Undo, error) {
	a.log("  the metadata server hangs")
	return a.rig.Ceph.FreezeServer()
}

func (a *act) killServer() (rig.Undo, error) {
	a.log("  the metadata server is killed")
	revive := a.rig.Ceph.KillServer()
	return func() error { return revive(a.ctx) }, nil
}

func (a *act) evictAny() (rig.Undo, error) { return a.evict(a.host()) }

// evict takes the repository from a host until it mounts it again.
func (a *act) evict(h *rig.Host) (rig.Undo, error) {
	a.log("  %s: evicted", h.Name)
	return func() error { return h.Ceph.Remount(a.ctx) }, h.Ceph.Evict(a.ctx)
}
