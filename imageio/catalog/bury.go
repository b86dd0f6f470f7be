package catalog

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/vfs"
)

// Bury replaces the manifest of a checkpoint with a tombstone, so that its epoch is never
// used again. If the file system is full, it removes the reserve and tries again. If that
// does not help, as over a quota, it leaves a bare tombstone.
//
// On error: IsFull reports true if there is still no room.
func (c *Catalog) Bury(ctx context.Context, e manifest.Round) error {
	err := c.UsingReserve(func() error { return c.bury(ctx, e) })
	if !IsFull(err) {
		return err
	}
	if bareErr := c.buryBare(e); bareErr != nil {
		return errors.Join(err, bareErr)
	}
	return nil
}

func (c *Catalog) bury(ctx context.Context, e manifest.Round) error {
	data, err := manifest.EncodeTombstone(manifest.Tombstone{Cluster: e.Cluster, Epoch: e.Epoch, Verdict: manifest.Deleted})
	if err == nil {
		data, err = c.files.Seal(outcomeContext(e), data)
	}
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	write := func() error { return c.writeTombstone(e, data) }
	return c.replaceOutcome(e, write, c.isBuried(e, len(data)), pendingManifest)
}

func (c *Catalog) writeTombstone(e manifest.Round, data []byte) error {
	token, err := c.files.Names.Token()
	if err != nil {
		return err
	}
	dir := c.clusterDir(e.Cluster)
	temp := filepath.Join(dir, fmt.Sprintf("%s%0*d.%s%s", buryTempPrefix, epochDigits, e.Epoch, token, durable.TempSuffix))
	if err := vfs.WriteFile(c.files.FS, temp, data); err != nil {
		return err
	}
	if err := c.files.FS.Rename(temp, c.outcomePath(e)); err != nil {
		if rec, rerr := c.ReadOutcome(e); rerr != nil || rec.Outcome != OutcomeDeleted {
			return errors.Join(err, c.files.FS.Remove(temp))
		}
		// Another deletion was faster, and its sweep has removed our temporary file.
	}
	return c.files.FS.SyncName(c.outcomePath(e))
}
