package operation

import (
	"context"
	"fmt"
	"slices"

	"fermata/coordinator/record"
	"fermata/imageio/baseimage"
)

// findImages gives each disk the content that the name of its base image stands for now. It looks
// up each name once, so that all guests get the same content.
func (s *start) findImages(ctx context.Context) (err error) {
	images := map[string]*baseimage.Image{}
	for i := range s.target.Parts {
		part := &s.target.Parts[i]
		for _, g := range part.Guests {
			for _, d := range g.Disks {
				if d.Image == "" {
					continue
				}
				if images[d.Image] == nil {
					if images[d.Image], err = s.Archive.Image(ctx, d.Image); err != nil {
						return fmt.Errorf("disk %s of guest %s: %w", d.Name, g.Name, err)
					}
				}
				record.SetBase(d, images[d.Image].Ref)
				part.Packs = append(part.Packs, images[d.Image].Manifest.Packs...)
			}
		}
		slices.Sort(part.Packs)
		part.Packs = slices.Compact(part.Packs)
	}
	s.target.Images = images
	return nil
}

// unlessRemoved returns an error of the start. The nodes check an image before the start holds it, so what they call
// damage may be its removal.
func (s *start) unlessRemoved(ctx context.Context, err error) error {
	for _, img := range s.target.Images {
		err = s.Archive.UnlessDeleted(ctx, img.Manifest.Round(), err)
	}
	return err
}
