package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/internal/provenance"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// depths returns the depth for each guest of a request. It verifies the changes of guests that will be put back in
// place.
func (k *Keeper) depths(ctx context.Context, req *api.CheckGuestsRequest, source rewind.Source) ([]pages.Depth, error) {
	create := req.Create
	earlier, err := k.checkInPlace(ctx, req, source)
	if err != nil {
		return nil, err
	}
	all := make([]pages.Depth, len(create.Guests))
	for i, spec := range create.Guests {
		ways := []pages.Load{{Way: api.WayEager}}
		if len(create.Images) > 0 && !create.Images[i].GetPoweredOff() {
			if ways, err = k.waysFor(create, spec, create.Images[i], source.Reader, earlier[i]); err != nil {
				return nil, err
			}
		}
		all[i] = pages.PlanDepth(req, ways[0].Way)
	}
	return all, nil
}

// checkImages checks that the packs contain everything that the images need, and adds their
// data to space.
func (k *Keeper) checkImages(
	ctx context.Context, reader *repository.Reader, images []*api.GuestImage, depths []pages.Depth, space *space,
	report func(*api.CheckGuestsUpdate) error,
) error {
	var total uint64
	for _, image := range images {
		for _, o := range restoredObjects(image) {
			ref, _ := storage.RefOf(o) // checkObject reports the error
			data, _ := reader.DataBytes(ref)
			total += uint64(data)
		}
	}
	updates := newReporter(func(u *api.CreateGuestsUpdate) error {
		return report(&api.CheckGuestsUpdate{DoneBytes: u.DoneBytes, TotalBytes: u.TotalBytes})
	})
	done := storage.NewMeter(total, func(done, total uint64) {
		updates.send(&api.CreateGuestsUpdate{DoneBytes: done, TotalBytes: total})
	})
	g, gctx := crew.New(ctx)
	for i, image := range images {
		g.Go(func() error {
			for _, o := range restoredObjects(image) {
				nonZero, err := k.checkObject(gctx, reader, o, depths[i], done)
				if err != nil {
					return fmt.Errorf("guest %s: %s %s: %w", image.Guest, o.Kind, o.Name, err)
				}
				space.addObject(image.Guest, o.Kind, nonZero)
			}
			return nil
		})
	}
	return errors.Join(g.Wait(), updates.err())
}

// restoredObjects leaves out the copy of a container's bound files, which only a refill of the cache reads.
func restoredObjects(image *api.GuestImage) (all []*api.ImageObject) {
	for _, o := range image.GetObjects() {
		if o.Kind != storage.KindBootFile || o.Name != provenance.BindsDisk {
			all = append(all, o)
		}
	}
	return all
}

// checkObject returns how many bytes a restore of the object writes. It omits pages of zeros.
func (k *Keeper) checkObject(
	ctx context.Context, reader *repository.Reader, o *api.ImageObject, d pages.Depth, meter *storage.Meter,
) (nonZero int64, err error) {
	ref, err := storage.RefOf(o)
	if err != nil {
		return 0, err
	}
	nonZero, known := reader.DataBytes(ref)
	done := meter.Unforeseen()
	if known {
		inTotal := meter.Object()
		done = func(bytes, _ int64) { inTotal(bytes) }
	}
	switch {
	case d == pages.ChangesOnly, d == pages.AllOnce && k.rewinding.Verified(ref): // the guest has the space already
		done(nonZero, nonZero)
		return 0, nil
	case d == pages.DiskTrees && known && (o.Kind == storage.KindMemory || o.Kind == storage.KindBootFile),
		d == pages.DiskTrees && o.Kind == storage.KindDevices:
		done(nonZero, nonZero)
		return nonZero, nil
	case d == pages.AllOnce, d == pages.AllPages:
		var written counter
		err := reader.ReadImage(ctx, ref, &written, repository.ReadOptions{DataProgress: done})
		if err == nil {
			k.rewinding.NoteVerified(ref)
		}
		return written.Load(), err
	}
	nonZero = 0
	if err := reader.NonZero(ctx, ref, func(page extent.Extent) { nonZero += page.Len }); err != nil {
		return 0, err
	}
	done(nonZero, nonZero)
	return nonZero, reader.CheckBases(ctx, ref)
}

// counter counts and discards the bytes that are written to it.
type counter struct{ atomic.Int64 }

// WriteAt implements io.WriterAt.
func (c *counter) WriteAt(p []byte, _ int64) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}
