package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"fermata/imageio/manifest"
)

// holderName replaces the node's name in the claim of a restart.
const holderName = "restart"

// Hold protects the packs of a checkpoint while a restart reads them. Until Release, no
// sweep removes them, even if the checkpoint is deleted. epoch is the epoch of the
// incarnation that the restart begins; it must not have an outcome.
//
// If the restart dies, its claim stays until the epoch is aborted. Sweeps report it as a
// round in flight.
//
// On error: ErrNotFound if the checkpoint has just been deleted. After any other error
// the packs may or may not be protected.
func (c *Catalog) Hold(_ context.Context, m *manifest.Manifest, epoch uint64) error {
	return c.HoldFor(m, manifest.Round{Cluster: m.Cluster, Epoch: epoch})
}

// HoldFor is like Hold, for an incarnation of any cluster. m may be the manifest of a base image.
func (c *Catalog) HoldFor(m *manifest.Manifest, e manifest.Round) error {
	checkpoint := m.Round()
	if err := c.UsingReserve(func() error { return c.Claim(e, holderName, m.Packs) }); err != nil {
		return fmt.Errorf("hold %s: %w", checkpoint.Title(), err)
	}
	// Look at the outcome only after the claim is durable. A sweep that misses the claim
	// began its second look before, so it has seen the manifest if that still exists now.
	rec, err := c.ReadOutcome(checkpoint)
	if err == nil && rec.Outcome != OutcomeCommitted {
		err = fmt.Errorf("it is %s: %w", rec.Outcome, ErrNotFound)
	}
	if err != nil {
		return fmt.Errorf("hold %s: %w", checkpoint.Title(), errors.Join(err, c.release(e)))
	}
	return nil
}

// Release ends the protection that Hold began for an epoch. Releasing again does nothing.
func (c *Catalog) Release(_ context.Context, cluster string, epoch uint64) error {
	if err := manifest.ValidCluster(cluster); err != nil {
		return err
	}
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	if err := c.release(e); err != nil {
		return fmt.Errorf("release the packs held for %s: %w", e, err)
	}
	return nil
}

func (c *Catalog) release(e manifest.Round) error {
	dir := c.claimDir(e.Cluster)
	names, err := c.files.List(dir)
	if err != nil {
		return err
	}
	removed := false
	for _, name := range names {
		if epoch, _, ok := parseClaimName(name); !ok || epoch != e.Epoch {
			continue
		}
		path := filepath.Join(dir, name)
		data, err := c.files.Read(path, claimContext(e), claimKind().MaxLen())
		if errors.Is(err, fs.ErrNotExist) {
			continue // a sweep has removed it
		}
		var node string
		if err == nil {
			node, _, err = decodeClaim(e, data)
		}
		if err != nil {
			return err
		}
		if node != holderName {
			continue
		}
		if err := c.files.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		removed = true
	}
	if !removed {
		return nil
	}
	return c.files.FS.SyncDir(dir)
}

// hold adds the claim of a round without an outcome to the view.
func (v *View) hold(c claimFile) {
	v.claimers[c.round] = true
	if c.node == Copier {
		v.copied[c.round] = true
	}
	for _, id := range c.packs {
		v.claimed[id] = struct{}{}
	}
}
