package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// depth says how much of a guest's image Check reads.
type depth int

const (
	trees       depth = iota // the trees of all objects, which shows whether pages are missing
	lazily                   // only those of the disks, because the rest would delay a guest with lazy memory
	changesOnly              // nothing but what checkInPlace has read
	allOnce                  // that, and all pages of the objects that were not verified in the last minutes
	allPages
)

// depths returns the depth for each guest of a request. It verifies the changes of guests that will be put back in
// place.
func (k *Keeper) depths(ctx context.Context, req *api.CheckGuestsRequest, source rewind.Source) ([]depth, error) {
	create := req.Create
	keeps, err := k.checkInPlace(ctx, create, source)
	if err != nil {
		return nil, err
	}
	all := make([]depth, len(create.Guests))
	for i, spec := range create.Guests {
		load := &api.GuestLoad{Way: api.WayEager}
		if len(create.Images) > 0 {
			if load, err = k.wayFor(create, spec, create.Images[i], source.Reader); err != nil {
				return nil, err
			}
		}
		switch {
		case keeps[i] && (!req.ReadData || req.ReadOnce && create.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY):
			all[i] = changesOnly
		case keeps[i] && req.ReadOnce:
			all[i] = allOnce
		case req.ReadData:
			all[i] = allPages
		case load.Way != api.WayEager:
			all[i] = lazily
		}
	}
	return all, nil
}

// checkImages checks that the packs contain everything that the images need, and adds their
// data to space.
func (k *Keeper) checkImages(
	ctx context.Context, reader *repository.Reader, images []*api.GuestImage, depths []depth, space *space,
	report func(*api.CheckGuestsUpdate) error,
) error {
	var total uint64
	for _, image := range images {
		for _, o := range image.GetObjects() {
			total += o.SizeBytes
		}
	}
	updates := newReporter(func(u *api.CreateGuestsUpdate) error {
		return report(&api.CheckGuestsUpdate{DoneBytes: u.DoneBytes, TotalBytes: u.TotalBytes})
	})
	done := storage.NewMeter(total, func(done, total uint64) {
		updates.send(&api.CreateGuestsUpdate{DoneBytes: done, TotalBytes: total})
	})
	g, gctx := errgroup.WithContext(ctx)
	for i, image := range images {
		g.Go(func() error {
			for _, o := range image.GetObjects() {
				nonZero, err := k.checkObject(gctx, reader, o, depths[i], done.Object())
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

// checkObject returns how many bytes a restore of the object writes. It omits pages of zeros.
func (k *Keeper) checkObject(
	ctx context.Context, reader *repository.Reader, o *api.ImageObject, d depth, done func(int64),
) (nonZero int64, err error) {
	ref, err := storage.RefOf(o)
	if err != nil {
		return 0, err
	}
	nonZero, known := reader.DataBytes(ref)
	switch {
	case d == changesOnly, d == allOnce && k.rewinding.Verified(ref): // the guest has the space already
		done(ref.Size)
		return 0, nil
	case d == lazily && known && (o.Kind == storage.KindMemory || o.Kind == storage.KindBootFile),
		d == lazily && o.Kind == storage.KindDevices:
		done(ref.Size)
		return nonZero, nil
	case d == allOnce, d == allPages:
		var written counter
		err := reader.ReadImage(ctx, ref, &written, repository.ReadOptions{Progress: done})
		if err == nil {
			k.rewinding.NoteVerified(ref)
		}
		return written.Load(), err
	}
	nonZero = 0
	if err := reader.NonZero(ctx, ref, func(page extent.Extent) { nonZero += page.Len }); err != nil {
		return 0, err
	}
	done(ref.Size)
	return nonZero, reader.CheckBases(ctx, ref)
}

// counter counts and discards the bytes that are written to it.
type counter struct{ atomic.Int64 }

// WriteAt implements io.WriterAt.
func (c *counter) WriteAt(p []byte, _ int64) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}
