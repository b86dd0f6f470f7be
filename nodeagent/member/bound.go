package member

import (
	"context"
	"fmt"

	"fermata/imageio/basefile"
	"fermata/internal/provenance"
	"fermata/protocol/api"
)

// boundFiles returns the disk with the files that a container binds, if the guest has one that is identified.
func (g *guestCut) boundFiles() (basefile.File, bool) {
	if provenance.Of(g.Spec).Binds == "" {
		return basefile.File{}, false
	}
	return g.Bases.Top(provenance.BindsDisk)
}

// includeBoundFiles adds a copy of that disk to the guest's image. Restarts use the one in the cache of containers. But
// people edit the files that they bind, so nothing else could bring it back after a purge.
func (s resumedSession) includeBoundFiles(ctx context.Context, g *guestCut, image *api.GuestImage) error {
	file, has := g.boundFiles()
	if !has || g.report.RestartNeeds != "" { // the cache is gone or hangs, which must not cost the last checkpoint
		return nil
	}
	r, err := s.node.Images.Open(ctx, file)
	if err != nil {
		return fmt.Errorf("open the bound files: %w", err)
	}
	defer r.Close()
	stored, err := s.putUnchanging(ctx, g, provenance.BindsDisk, file.Size, readerAt(func(p []byte, off int64) error {
		own := make([]byte, len(p)) // a read that is abandoned may still write to it
		err := r.ReadAt(ctx, own, off)
		if err == nil {
			copy(p, own)
		}
		return err
	}))
	if err == nil {
		image.Objects = append(image.Objects, stored)
	}
	return err
}

// readerAt fills p, or fails.
type readerAt func(p []byte, off int64) error

// ReadAt implements io.ReaderAt.
func (r readerAt) ReadAt(p []byte, off int64) (int, error) {
	if err := r(p, off); err != nil {
		return 0, err
	}
	return len(p), nil
}
