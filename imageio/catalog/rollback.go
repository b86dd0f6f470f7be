package catalog

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"fermata/imageio/manifest"
)

// Rollback says that a cluster was restarted from a checkpoint although it had newer ones.
type Rollback struct {
	Checkpoint uint64 // epoch of that checkpoint
	Since      uint64 // epoch of the incarnation that the restart began
}

// Left reports whether the rollback has left a checkpoint behind: the guests do not continue its work.
func (r Rollback) Left(epoch uint64) bool { return r.Checkpoint < epoch && epoch < r.Since }

func (r Rollback) name() string { return formatRange(r.Checkpoint, r.Since) + rollbackSuffix }

func parseRollbackName(name string) (r Rollback, ok bool) {
	epochs, ok := strings.CutSuffix(name, rollbackSuffix)
	if ok {
		r.Checkpoint, r.Since, ok = parseRange(epochs)
	}
	return r, ok
}

// NoteRestart records the restart of a cluster from a checkpoint into an epoch, if it leaves newer checkpoints
// behind. Retention rules need that, and they may be applied without a coordinator.
func (c *Catalog) NoteRestart(from manifest.Round, epoch uint64) error {
	l, err := c.list(from.Cluster)
	if err != nil {
		return err
	}
	r := Rollback{Checkpoint: from.Epoch, Since: epoch}
	if !slices.ContainsFunc(l.unread, func(other uint64) bool {
		if !r.Left(other) {
			return false
		}
		rec, _ := c.ReadOutcome(manifest.Round{Cluster: from.Cluster, Epoch: other}) // in doubt, it is a checkpoint
		return !rec.Outcome.isTombstone()
	}) {
		return nil
	}
	dir := c.clusterDir(from.Cluster)
	if err = c.UsingReserve(func() error { return c.touch(filepath.Join(dir, r.name())) }); err == nil {
		err = c.files.FS.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("record the rollback to %s: %w", from, err)
	}
	return nil
}

// Rollbacks lists the rollbacks of a cluster. A sweep removes one when the checkpoints that it left are gone.
func (c *Catalog) Rollbacks(cluster string) ([]Rollback, error) {
	l, err := c.list(cluster)
	if err != nil {
		return nil, err
	}
	return l.rollbacks, nil
}
