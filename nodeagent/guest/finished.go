package guest

import (
	"errors"
	"os"
	"slices"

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

// SyncOverlays makes the overlays of a guest durable. With all unset, it only syncs those that QEMU never flushes.
func (g *Guest) SyncOverlays(all bool) error {
	var errs []error
	skipped := func(d *api.DiskSpec) bool { return d.ReadOnly || !all && !d.NoFlush }
	for _, d := range slices.DeleteFunc(slices.Clone(g.Spec.Disks), skipped) {
		f, err := os.Open(hostfile.OverlayPath(g.Dir, d.Name))
		if err == nil {
			err = errors.Join(f.Sync(), f.Close())
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
