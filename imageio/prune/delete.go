package prune

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
)

// Delete deletes a checkpoint. It replaces the manifest with a tombstone, so that the epoch
// is never used again, and then sweeps to free the packs that nothing else needs. Deleting
// again only sweeps again. A damaged manifest can be deleted; one of a newer format cannot.
//
// Delete never decides the outcome of an epoch. It acts only if there is a manifest, and
// the epoch has an outcome at every moment, so no late Commit can succeed. A restart that
// holds the checkpoint can finish reading it; see Catalog.Hold.
//
// On error: catalog.ErrNotFound if there never was a checkpoint. After any other error the
// checkpoint may be deleted already, although its space is not free yet.
func Delete(ctx context.Context, r *repository.Repository, cluster string, epoch uint64) (freedBytes uint64, err error) {
	if freedBytes, err = Bury(ctx, r, cluster, epoch); err != nil {
		return freedBytes, err
	}
	report, err := Sweep(ctx, r)
	if err != nil {
		err = fmt.Errorf("delete %s: %w", manifest.Round{Cluster: cluster, Epoch: epoch}, err)
	}
	return freedBytes + report.FreedBytes, err
}

// Bury is like Delete, but leaves the packs to a later sweep. It frees space only if a tombstone has no room.
func Bury(ctx context.Context, r *repository.Repository, cluster string, epoch uint64) (freedBytes uint64, err error) {
	if err := manifest.ValidCluster(cluster); err != nil {
		return 0, fmt.Errorf("delete: %w", err)
	}
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	freed := func(report SweepReport) { freedBytes += report.FreedBytes }
	rec, err := r.SettledOutcome(e)
	switch {
	case errors.Is(err, damage.ErrCorrupt):
		err = bury(ctx, r, e, freed)
	case err != nil:
	case rec.Outcome == catalog.OutcomeCommitted:
		err = bury(ctx, r, e, freed)
	case rec.Outcome == catalog.OutcomeDeleted:
	case rec.Outcome == catalog.OutcomeAborted:
		err = fmt.Errorf("its round was aborted: %w", catalog.ErrNotFound)
	default:
		err = catalog.ErrNotFound
	}
	if err != nil {
		return freedBytes, fmt.Errorf("delete %s: %w", e, err)
	}
	return freedBytes, nil
}

// bury replaces a manifest with a tombstone. If there is no room for one, it sweeps and
// tries again. It calls swept with the report of that sweep.
func bury(ctx context.Context, r *repository.Repository, e manifest.Round, swept func(SweepReport)) error {
	err := r.Bury(ctx, e)
	if !catalog.IsFull(err) {
		return err
	}
	report, serr := Sweep(ctx, r) // frees what aborted rounds and earlier deletions have left
	swept(report)
	if serr != nil {
		return errors.Join(err, serr)
	}
	return r.Bury(ctx, e)
}
