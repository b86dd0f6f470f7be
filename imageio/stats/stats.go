// Package stats computes how much data checkpoints contain, and compares checkpoints. It
// reads only the trees of images, not their pages.
package stats

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"fermata/imageio/baseimage"
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
)

// Stats describes the contents of a repository and the space that it uses.
type Stats struct {
	Packs        int
	StoredBytes  uint64 // length of all packs
	NeededBytes  uint64 // length of the packs that a checkpoint or a round in flight needs
	RawBytes     uint64 // size of all images of all checkpoints; each base image counts once
	NonZeroBytes uint64 // size of their pages that are not all zeros
	UniqueBytes  uint64 // size of the distinct pages among those
	Parts               // of NonZeroBytes
	Images       []ImageStats
	Checkpoints  []CheckpointStats
}

// Parts divides a number of bytes by what they belong to. Devices, boot files and frames are in none
// of the parts.
type Parts struct {
	MemoryBytes uint64
	DiskBytes   uint64 // what guests have written to their disks
	BaseBytes   uint64 // base images in the repository
}

// Add counts bytes of an image.
func (p *Parts) Add(kind manifest.Kind, bytes uint64) {
	switch kind {
	case manifest.KindMemory:
		p.MemoryBytes += bytes
	case manifest.KindDiskData, manifest.KindDisk:
		p.DiskBytes += bytes
	case manifest.KindDiskBase:
		p.BaseBytes += bytes
	}
}

// ImageStats describes one base image that has a name.
type ImageStats struct {
	Name         string
	RawBytes     uint64
	NonZeroBytes uint64
	NewBytes     uint64 // size of its distinct pages that no earlier image in the list contains
	StoredBytes  uint64 // length that it added to packs, compressed
	Err          error  // why the image cannot be used; other fields may then be zero
}

// CheckpointStats describes the contents of one checkpoint. Its base images count only in BaseBytes
// and, if they have no name, in NewBytes. The same holds for GuestStats.
type CheckpointStats struct {
	Parts        // of its pages that are not all zeros
	Cluster      string
	Epoch        uint64
	Created      time.Time
	Label        string
	RawBytes     uint64
	NonZeroBytes uint64
	UniqueBytes  uint64               // size of its distinct pages
	NewBytes     uint64               // size of its distinct pages that no named image or earlier checkpoint contains
	StoredBytes  uint64               // length that its round added to packs, compressed
	Err          error                // why the checkpoint cannot be counted; other fields may then be zero
	Damage       *catalog.KnownDamage // what verifications have found; nil if nothing
	Guests       []GuestStats
}

// GuestStats describes the contents of one guest in a checkpoint.
type GuestStats struct {
	Parts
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
// an entry with Err set. One that is deleted before it has been counted has no entry.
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
	images, err := baseimage.List(ctx, r)
	if err != nil {
		return err
	}
	n := &counter{r: r, bases: map[object.Ref]uint64{}}
	for _, e := range images {
		image := n.image(ctx, e)
		if e.Err == nil && catalog.IsOutage(image.Err) {
			return image.Err
		}
		if e.Err != nil || !n.hasGone(e.Image.Manifest, image.Err) {
			s.Images = append(s.Images, image)
		}
	}
	for i, e := range entries {
		progress(i, len(entries))
		c := CheckpointStats{Cluster: owners[i], Epoch: e.Epoch, Err: e.Err, Damage: e.Damage}
		if e.Err == nil {
			c.Created, c.Label, c.StoredBytes = time.Unix(0, e.Manifest.CreatedUnixNS).UTC(), e.Manifest.Label, e.Manifest.Stats.StoredBytes
			c.Err = n.checkpoint(ctx, e.Manifest, &c)
			if catalog.IsOutage(c.Err) {
				return c.Err
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			if n.hasGone(e.Manifest, c.Err) {
				continue
			}
		}
		s.Checkpoints = append(s.Checkpoints, c)
		s.RawBytes += c.RawBytes
		s.NonZeroBytes += c.NonZeroBytes
		s.MemoryBytes += c.MemoryBytes
		s.DiskBytes += c.DiskBytes
	}
	for ref, nonZero := range n.bases {
		s.RawBytes += uint64(ref.Size)
		s.NonZeroBytes += nonZero
		s.BaseBytes += nonZero
	}
	s.UniqueBytes = min(n.unique, s.NonZeroBytes) // a guest that was read only in part is in no other sum
	progress(len(entries), len(entries))
	return ctx.Err()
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
