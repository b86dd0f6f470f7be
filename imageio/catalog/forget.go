package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/packstore"
)

// ForgetTombstones removes the tombstones that were written before a time, and returns their number. It keeps those of
// rounds that a pack or a claim names, because sweeps need them. It also keeps the last outcome of each cluster, so
// that its epochs do not repeat. If passing reports true for a cluster that has no other outcome left, it removes that
// one, too, and the cluster's directories.
//
// It may be killed at any step.
//
// Preconditions: nobody copies or imports a checkpoint whose tombstone is that old.
func (c *Catalog) ForgetTombstones(
	ctx context.Context, before time.Time, passing func(cluster string) bool,
) (removed int, err error) {
	named, err := c.namedRounds(ctx)
	if err != nil {
		return 0, fmt.Errorf("remove tombstones: %w", err)
	}
	clusters, err := c.ClustersAndImages()
	if err != nil {
		return 0, err
	}
	f := forgetting{Catalog: c, before: before, named: named}
	for _, cluster := range clusters {
		if err := f.cluster(ctx, cluster, passing(cluster)); err != nil {
			return f.removed, fmt.Errorf("remove tombstones of cluster %s: %w", cluster, err)
		}
	}
	claimers, err := c.files.List(filepath.Join(c.files.Path, claimsName))
	for _, cluster := range claimers {
		if passing(cluster) && f.isOld(c.claimDir(cluster)) {
			err = errors.Join(err, f.removeIfEmpty(c.claimDir(cluster)))
		}
	}
	return f.removed, err
}

// namedRounds returns the rounds that have written a pack or a claim which still exists. If it misses a pack that is
// being renamed, sweeps later keep that pack, and report its round as in flight.
func (c *Catalog) namedRounds(ctx context.Context) (map[manifest.Round]bool, error) {
	named := map[manifest.Round]bool{}
	claims, err := c.readClaims(ctx)
	if err != nil {
		return nil, err
	}
	for _, claim := range claims {
		named[claim.round] = true
	}
	files, err := c.packs.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		switch f.State {
		case packstore.Unfinished:
			named[f.Round] = true
		case packstore.Final, packstore.Condemned:
			switch e, err := c.packs.RoundOf(f); {
			case err == nil:
				named[e] = true
			case errors.Is(err, fs.ErrNotExist), errors.Is(err, damage.ErrCorrupt), errors.Is(err, frame.ErrNewerFormat):
			default:
				return nil, err
			}
		}
	}
	return named, nil
}

// forgetting is one run of ForgetTombstones.
type forgetting struct {
	*Catalog
	before  time.Time
	named   map[manifest.Round]bool
	removed int
}

func (f *forgetting) cluster(ctx context.Context, cluster string, passing bool) error {
	l, err := f.list(cluster)
	if err != nil {
		return err
	}
	var doomed []uint64
	for i, epoch := range l.epochs {
		if err := ctx.Err(); err != nil {
			return err
		}
		if last := i == len(l.epochs)-1; last && (!passing || len(doomed) < i) {
			break
		}
		if f.isSpare(manifest.Round{Cluster: cluster, Epoch: epoch}) {
			doomed = append(doomed, epoch)
		}
	}
	dir, ends := f.clusterDir(cluster), passing && len(doomed) == len(l.epochs)
	if len(doomed) == 0 && !ends {
		return nil
	}
	// Summaries go first, because a later manifest could restore their count.
	beside := map[string]bool{}
	for _, s := range l.summaries {
		beside[s.name()] = true
	}
	for _, name := range l.names {
		if epoch, ok := parseReplacedName(name); ok {
			if _, gone := slices.BinarySearch(doomed, epoch); gone {
				beside[name] = true
			}
		}
	}
	if err := f.removeAll(dir, slices.Sorted(maps.Keys(beside))); err != nil {
		return err
	}
	names := make([]string, len(doomed))
	for i, epoch := range doomed {
		names[i] = outcomeFile(epoch)
	}
	if err := f.removeAll(dir, names); err != nil {
		return err
	}
	if f.removed += len(doomed); ends {
		return f.removeIfEmpty(dir)
	}
	if len(l.summaries) > 0 {
		_ = f.summarise(cluster) // it only saves work
	}
	return nil
}

// isSpare reports whether a round is known to have an old tombstone that no sweep needs.
func (f *forgetting) isSpare(e manifest.Round) bool {
	if f.named[e] {
		return false
	}
	rec, _ := f.ReadOutcome(e) // first, because an old manifest may be deleted at any moment
	return rec.Outcome.isTombstone() && !rec.bare && f.isOld(f.outcomePath(e))
}

func (f *forgetting) isOld(path string) bool {
	info, err := f.files.FS.Stat(path)
	return err == nil && info.Modified.Before(f.before)
}

// removeAll durably removes files of a directory.
func (f *forgetting) removeAll(dir string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	for _, name := range names {
		if err := f.files.FS.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return f.files.FS.SyncDir(dir)
}

// removeIfEmpty removes a directory. A round that is just about to write to it fails, and the next one creates it.
func (f *forgetting) removeIfEmpty(dir string) error {
	switch err := f.files.FS.RemoveDir(dir); {
	case errors.Is(err, fs.ErrExist), errors.Is(err, fs.ErrNotExist): // the first includes ENOTEMPTY
		return nil
	case err != nil:
		return err
	}
	return f.files.FS.SyncDir(filepath.Dir(dir))
}
