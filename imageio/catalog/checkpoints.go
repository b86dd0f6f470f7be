package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
)

// Entry is one line of the list of checkpoints.
type Entry struct {
	Epoch    uint64
	Manifest *manifest.Manifest // nil if Err is set
	Err      error              // why the manifest cannot be read
	Damage   *KnownDamage       // what verifications have found; nil if nothing
}

// Intact reports whether nothing is known to be wrong with a checkpoint.
func (e Entry) Intact() bool { return e.Err == nil && e.Damage == nil }

// IsOutage reports whether an error concerns the file system or this process, and not the file that was being read.
func IsOutage(err error) bool {
	return err != nil && !damage.Shows(err) && !errors.Is(err, frame.ErrNewerFormat) && !errors.Is(err, fs.ErrPermission)
}

// Clusters lists the clusters that have outcomes, sorted by name.
func (c *Catalog) Clusters(_ context.Context) ([]string, error) {
	all, err := c.ClustersAndImages()
	return slices.DeleteFunc(all, func(cluster string) bool {
		_, image := manifest.ImageName(cluster)
		return image
	}), err
}

// ImageNames lists, sorted, the names under which somebody has ever begun to add a base image.
func (c *Catalog) ImageNames() (names []string, err error) {
	for _, dir := range []string{claimsName, clusterName} {
		all, err := c.files.List(filepath.Join(c.files.Path, dir))
		if err != nil {
			return nil, fmt.Errorf("images: %w", err)
		}
		for _, cluster := range all {
			if name, ok := manifest.ImageName(cluster); ok {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// ClustersAndImages is like Clusters, but also lists base images; see manifest.ImageCluster.
func (c *Catalog) ClustersAndImages() ([]string, error) {
	names, err := c.files.List(filepath.Join(c.files.Path, clusterName))
	if err != nil {
		return nil, fmt.Errorf("clusters: %w", err)
	}
	clusters := names[:0]
	for _, name := range names {
		if manifest.ValidCluster(name) == nil {
			clusters = append(clusters, name)
		}
	}
	return clusters, nil
}

// Checkpoints lists the checkpoints of a cluster, oldest first, with their known damage.
// A manifest that cannot be read becomes an entry with an error. It is not left out,
// because a restart must skip it knowingly. An outage (IsOutage) fails the whole list.
func (c *Catalog) Checkpoints(ctx context.Context, cluster string) ([]Entry, error) {
	l, err := c.list(cluster)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for _, epoch := range l.unread {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		rec, err := c.ReadOutcome(manifest.Round{Cluster: cluster, Epoch: epoch})
		if IsOutage(err) {
			return nil, err
		}
		if err == nil && rec.Outcome != OutcomeCommitted {
			continue
		}
		entry := Entry{Epoch: epoch, Manifest: rec.Manifest, Err: err}
		if err == nil && l.damaged[epoch] {
			if entry.Damage, err = c.KnownDamage(ctx, cluster, epoch); err != nil {
				return nil, err
			}
		}
		entries = append(entries, entry)
	}
	return entries, nil
}

// Manifest reads the manifest of a checkpoint.
//
// On error: ErrNotFound if there is no such checkpoint, or if it was deleted.
func (c *Catalog) Manifest(_ context.Context, cluster string, epoch uint64) (*manifest.Manifest, error) {
	if err := manifest.ValidCluster(cluster); err != nil {
		return nil, err
	}
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	rec, err := c.ReadOutcome(e)
	if err != nil {
		return nil, err
	}
	switch rec.Outcome {
	case OutcomeCommitted:
		return rec.Manifest, nil
	case OutcomeNone:
		return nil, fmt.Errorf("checkpoint %s: %w", e, ErrNotFound)
	default:
		return nil, fmt.Errorf("checkpoint %s was %s: %w", e, rec.Outcome, ErrNotFound)
	}
}

// UnlessDeleted returns the error of somebody who has read a checkpoint without a hold. Data that has gone with a
// deleted checkpoint is not damaged, so such an error becomes ErrNotFound.
func (c *Catalog) UnlessDeleted(e manifest.Round, err error) error {
	if !errors.Is(err, damage.ErrCorrupt) {
		return err
	}
	if rec, unread := c.ReadOutcome(e); unread != nil || rec.Outcome != OutcomeDeleted {
		return err
	}
	return fmt.Errorf("%s was deleted while it was read: %w", e.Title(), ErrNotFound)
}

// recentEpochs is how many epochs Previous tries before it lists the directory, which has all tombstones.
const recentEpochs = 4

// Previous returns the newest manifest before a round that can be read, or nil. An outage (IsOutage) is an error.
func (c *Catalog) Previous(e manifest.Round) (*manifest.Manifest, error) {
	if err := manifest.ValidCluster(e.Cluster); err != nil {
		return nil, err
	}
	at := func(epoch uint64) (*manifest.Manifest, error) {
		rec, err := c.ReadOutcome(manifest.Round{Cluster: e.Cluster, Epoch: epoch})
		if IsOutage(err) {
			return nil, err
		}
		return rec.Manifest, nil
	}
	for back := uint64(1); back <= recentEpochs && back < e.Epoch; back++ {
		if m, err := at(e.Epoch - back); m != nil || err != nil {
			return m, err
		}
	}
	l, err := c.list(e.Cluster)
	if err != nil {
		return nil, err
	}
	for _, epoch := range slices.Backward(l.unread) {
		if epoch >= e.Epoch {
			continue
		}
		if m, err := at(epoch); m != nil || err != nil {
			return m, err
		}
	}
	return nil, nil
}

// OutcomeSize returns the length of the file with the outcome of a round.
func (c *Catalog) OutcomeSize(e manifest.Round) (int64, error) {
	info, err := c.files.FS.Stat(c.outcomePath(e))
	return info.Size, err
}

// LastEpoch returns the highest epoch that has an outcome, or 0 if none has. Deleted and
// aborted epochs count, because an epoch is never used again.
func (c *Catalog) LastEpoch(_ context.Context, cluster string) (uint64, error) {
	l, err := c.list(cluster)
	if err != nil {
		return 0, err
	}
	return l.last, nil
}

// Rounds lists all rounds that have an outcome, cluster by cluster, oldest first. It includes those
// of base images.
func (c *Catalog) Rounds(_ context.Context) ([]manifest.Round, error) {
	return c.rounds(func(l *listing) []uint64 { return l.epochs })
}

// Candidates is like Rounds, but leaves out the rounds that are known to have a tombstone.
func (c *Catalog) Candidates(_ context.Context) ([]manifest.Round, error) {
	return c.rounds(func(l *listing) []uint64 { return l.unread })
}

func (c *Catalog) rounds(epochs func(*listing) []uint64) ([]manifest.Round, error) {
	clusters, err := c.ClustersAndImages()
	if err != nil {
		return nil, err
	}
	var all []manifest.Round
	for _, cluster := range clusters {
		l, err := c.list(cluster)
		if err != nil {
			return nil, err
		}
		for _, epoch := range epochs(l) {
			all = append(all, manifest.Round{Cluster: cluster, Epoch: epoch})
		}
	}
	return all, nil
}
