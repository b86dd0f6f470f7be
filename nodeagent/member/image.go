package member

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"fermata/imageio/baseimage"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
)

// storedBase is a base image in the repository that guests of a cluster use.
//
// Concurrency: owned by the worker of the cluster.
type storedBase struct {
	where repository.Included
	epoch uint64 // of the last round that has included it
}

// includeBases adds the base images that a guest's disks have in the repository to its image, and the
// content of its seed disk and its bound files.
func (s resumedSession) includeBases(ctx context.Context, g *guestCut, image *api.GuestImage, meter *storage.Meter) error {
	if g.Boot.Seed != "" && !image.PoweredOff {
		seed, err := s.putBootFile(ctx, g, storage.BootSeed, g.Boot.Seed)
		if err != nil {
			return err
		}
		image.Objects = append(image.Objects, seed)
	}
	for _, d := range g.Spec.Disks {
		if d.ImageContent == nil {
			continue
		}
		ref, err := storage.RefOf(d.ImageContent)
		if err != nil {
			return err
		}
		image.Objects = append(image.Objects, storage.ObjectOf(storage.KindDiskBase, d.Name, ref))
		if s.storedBases[ref].epoch == s.epoch || s.options.IsTransient() { // then its stable checkpoint has the packs
			continue
		}
		where, err := s.pages.Writer.Include(ctx, ref, s.storedBases[ref].where, s.noteBase(ref))
		if errors.Is(err, repository.ErrBaseGone) && s.loadEqualImages(ctx, ref) {
			where, err = s.pages.Writer.Include(ctx, ref, repository.Included{}, s.noteBase(ref))
		}
		if errors.Is(err, repository.ErrBaseGone) {
			s.node.Host.Log.Warn("storing a base image again from the node's copy", "cluster", g.Cluster, "image", d.Image, "reason", err)
			err = s.storeBase(ctx, filepath.Join(g.Dir, hostfile.BaseLink(d.Name)), ref, meter)
		}
		if err != nil {
			return fmt.Errorf("image %s of disk %s: %w", d.Image, d.Name, err)
		}
		s.storedBases[ref] = storedBase{where, s.epoch}
	}
	return s.includeBoundFiles(ctx, g, image)
}

// findBases makes sure that the index knows the guests' base images before their memory is stored, which has pages of
// them. It lacks them if an earlier agent has started the guests.
func (s *session) findBases(ctx context.Context) {
	asked := map[repository.Ref]bool{}
	for _, g := range s.guests {
		for _, d := range g.Spec.Disks {
			if d.ImageContent == nil {
				continue
			}
			ref, err := storage.RefOf(d.ImageContent)
			if _, included := s.storedBases[ref]; err != nil || included || asked[ref] {
				continue
			}
			asked[ref] = true
			if has, err := s.pages.Writer.Has(ctx, ref.ID); err == nil && !has {
				s.loadEqualImages(ctx, ref)
			}
		}
	}
}

// imagePatience is how long a round waits for a file of an image that may be somebody else's.
const imagePatience = time.Second

// loadEqualImages adds the packs of the repository's base images with some content to the index, whatever their names.
// It reports whether there are any.
func (s *session) loadEqualImages(ctx context.Context, ref repository.Ref) (found bool) {
	repo, err := s.node.Storage.Within(ctx)
	if err != nil {
		return false
	}
	catalog := repo.Within(ctx, imagePatience)
	names, _ := catalog.ImageNames() // without them, the node's copy has to do
	for _, name := range names {
		if img, err := baseimage.Find(ctx, catalog, name); err == nil && img.Ref == ref {
			found = repo.Load(ctx, img.Manifest.Packs) == nil || found
		}
	}
	return found
}

// storeBase stores the parts of a base image that the repository has lost. path is the node's copy.
func (s resumedSession) storeBase(ctx context.Context, path string, ref repository.Ref, meter *storage.Meter) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := descriptor.Data(f, 0, ref.Size)
	if err != nil {
		return err
	}
	meter.Grow(uint64(data.Bytes()))
	note := s.noteBase(ref)
	img, err := s.pages.Writer.PutImage(ctx, repository.SectionOf(f, 0, ref.Size, data), repository.PutOptions{
		Progress: meter.Sparse(ref.Size, data.Bytes()), Background: s.paced,
		Hashed: func(_ object.ID, pages []object.ID) { note(pages) },
	})
	if err != nil || img.Ref == ref {
		return err
	}
	return fault.WithHint(fault.New(fault.Corrupt, "a part of it is missing from the repository or the agent's index, and the copy %s is incomplete or damaged", path),
		"wait until lazy disks are complete, or add the original file again with fermata image add, under any name")
}
