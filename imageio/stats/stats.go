// Package stats computes how much data checkpoints contain, and compares checkpoints. It
// reads only the trees of images, not their pages.
package stats

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// Stats describes the contents of a repository and the space that it uses.
type Stats struct {
	Packs        int
	StoredBytes  uint64 // length of all packs
	NeededBytes  uint64 // length of the packs that a checkpoint or a round in flight needs
	RawBytes     uint64 // size of all images of all checkpoints
	NonZeroBytes uint64 // size of their pages that are not all zeros
	UniqueBytes  uint64 // size of the distinct pages among those
	Checkpoints  []CheckpointStats
}

// CheckpointStats describes the contents of one checkpoint.
type CheckpointStats struct {
	Cluster      string
	Epoch        uint64
	Created      time.Time
	Label        string
	RawBytes     uint64
	NonZeroBytes uint64
	UniqueBytes  uint64               // size of its distinct pages
	NewBytes     uint64               // size of its distinct pages that no earlier checkpoint in this list contains
	StoredBytes  uint64               // length that its round added to packs, compressed
	Err          error                // why the checkpoint cannot be counted; other fields may then be zero
	Damage       *catalog.KnownDamage // what verifications have found; nil if nothing
	Guests       []GuestStats
}

// GuestStats describes the contents of one guest in a checkpoint.
type GuestStats struct {
	Name         string
	RawBytes     uint64
	NonZeroBytes uint64
	UniqueBytes  uint64 // size of its distinct pages
	NewBytes     uint64 // size of its distinct pages that no earlier guest in the list contains
}

// Of counts the pages of all checkpoints, cluster by cluster, oldest first. It reads the
// trees of all images, not their pages, and uses about 20 bytes of memory per distinct
// page. It reports the number of finished checkpoints to progress.
//
// On error: an error of the file system. A checkpoint that cannot be read is no error, but
// an entry with Err set.
func Of(ctx context.Context, r *repository.Repository, progress func(done, total int)) (*Stats, error) {
	s := &Stats{}
	if err := s.count(ctx, r, progress); err != nil {
		return nil, fmt.Errorf("count the pages of checkpoints: %w", err)
	}
	return s, nil
}

func (s *Stats) count(ctx context.Context, r *repository.Repository, progress func(done, total int)) error {
	view, lookErr := r.Look(ctx, nil, nil)
	if lookErr != nil && !errors.Is(lookErr, damage.ErrCorrupt) && !errors.Is(lookErr, frame.ErrNewerFormat) {
		return lookErr
	}
	files, err := r.Packs.List(ctx)
	if err != nil {
		return err
	}
	for _, f := range files {
		if f.State != packstore.Final && f.State != packstore.Condemned {
			continue
		}
		size, err := r.Packs.SizeOf(f)
		needed := true // without a view, any pack may be
		if err == nil && view != nil {
			needed, err = isNeeded(r, view, f)
		}
		if errors.Is(err, fs.ErrNotExist) {
			continue // a sweep has removed it meanwhile
		}
		if err != nil {
			return err
		}
		s.Packs++
		s.StoredBytes += uint64(size)
		if needed {
			s.NeededBytes += uint64(size)
		}
	}
	clusters, err := r.Clusters(ctx)
	if err != nil {
		return err
	}
	var entries []catalog.Entry
	var owners []string
	for _, cluster := range clusters {
		of, err := r.Checkpoints(ctx, cluster)
		if err != nil {
			return err
		}
		for _, e := range of {
			entries, owners = append(entries, e), append(owners, cluster)
		}
	}
	var all tree.IDSet
	for i, e := range entries {
		progress(i, len(entries))
		c := CheckpointStats{Cluster: owners[i], Epoch: e.Epoch, Err: e.Err, Damage: e.Damage}
		if e.Err == nil {
			c.Created, c.Label, c.StoredBytes = time.Unix(0, e.Manifest.CreatedUnixNS).UTC(), e.Manifest.Label, e.Manifest.Stats.StoredBytes
			c.Err = c.count(ctx, r, e.Manifest, &all)
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		s.Checkpoints = append(s.Checkpoints, c)
		s.RawBytes += c.RawBytes
		s.NonZeroBytes += c.NonZeroBytes
		s.UniqueBytes += c.NewBytes
	}
	progress(len(entries), len(entries))
	return nil
}

// isNeeded reports whether a sweep keeps a pack.
func isNeeded(r *repository.Repository, view *catalog.View, f packstore.File) (bool, error) {
	if view.Needs(f.ID) {
		return true, nil
	}
	round, err := r.Packs.RoundOf(f)
	if errors.Is(err, damage.ErrCorrupt) || errors.Is(err, frame.ErrNewerFormat) {
		return true, nil // the round is unknown, and may be in flight
	}
	return view.Outcome(round) == catalog.OutcomeNone, err
}

// count counts the pages of m in c, and adds them to all.
func (c *CheckpointStats) count(ctx context.Context, r *repository.Repository, m *manifest.Manifest, all *tree.IDSet) error {
	ids, err := packstore.ParseIDs(m.Packs)
	if err != nil {
		return err
	}
	rd, err := tree.Load(ctx, r.Packs, ids, tree.Nodes)
	if err != nil {
		return err
	}
	if err := rd.FirstFailed; err != nil {
		return err
	}
	var distinct tree.IDSet
	for _, g := range m.Guests {
		gs := GuestStats{Name: g.Name}
		var own tree.IDSet
		for _, o := range g.Objects {
			gs.RawBytes += o.SizeBytes
			err := rd.EachObject(ctx, o.Ref(), tree.Traversal{Want: func(kind object.Kind, id object.ID) bool {
				if kind != object.KindPage {
					return false
				}
				gs.NonZeroBytes += object.PageBytes
				if own.Add(id) {
					gs.UniqueBytes += object.PageBytes
				}
				if distinct.Add(id) {
					c.UniqueBytes += object.PageBytes
				}
				if all.Add(id) {
					gs.NewBytes += object.PageBytes
				}
				return false
			}})
			if err != nil {
				return fmt.Errorf("guest %s, %s %s: %w", g.Name, o.Kind, o.Name, err)
			}
		}
		c.RawBytes += gs.RawBytes
		c.NonZeroBytes += gs.NonZeroBytes
		c.NewBytes += gs.NewBytes
		c.Guests = append(c.Guests, gs)
	}
	return nil
}
