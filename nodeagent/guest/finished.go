package guest

import (
	"errors"
	"os"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
)

// A guest that has powered itself off is finished: it has not failed, and the rest of its cluster goes on.
// It has no machine that anybody may use, but it stays on its node with its overlays, which checkpoints contain.
// The disks of an adopted guest can only be read through its QEMU, so they stay with their owner.

// Finished returns the finished guests, sorted by name.
func (c *Cluster) Finished() []*Guest {
	return c.list(func(s guestState) bool { return s == finished })
}

// Residents returns the complete and the finished guests, sorted by name. The node takes part in the cluster's
// rounds as long as it has one.
func (c *Cluster) Residents() []*Guest { return c.list(guestState.isResident) }

// SetFinished moves a guest that was restored without a machine to the finished guests.
func (c *Cluster) SetFinished(g *Guest, e *journal.Ending) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.move(g, finished)
	g.ending = e
}

// keepOverlays makes sure that the overlays of a guest that has powered off become complete, and that they outlast a
// crash of the node. If that fails, it changes the ending, so that the guest is not finished.
func (h *Host) keepOverlays(g *Guest, e *journal.Ending) {
	if e.Kind != api.GuestEnding_GUEST_ENDING_POWERED_OFF {
		return
	}
	if err := errors.Join(filler.Outlast(g.Dir), g.SyncOverlays()); err != nil {
		h.Log.Error("guest has powered off, but its disks cannot be flushed",
			"cluster", g.Cluster, "guest", g.Spec.Name, "error", err, "epoch", g.Epoch)
		e.Why, e.Kind = e.Why+", but its disks could not be flushed", api.GuestEnding_GUEST_ENDING_UNSPECIFIED
	}
}

// SyncOverlays makes the overlays of a guest durable. QEMU does that only for disks that it has written to.
func (g *Guest) SyncOverlays() error {
	var errs []error
	for _, d := range g.Spec.Disks {
		if d.ReadOnly {
			continue
		}
		f, err := os.Open(hostfile.OverlayPath(g.Dir, d.Name))
		if err == nil {
			err = errors.Join(f.Sync(), f.Close())
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
