package transfer

import (
	"context"
	"slices"

	"fermata/imageio/manifest"
	"fermata/imageio/tree"
)

// withoutOwnGuides returns a manifest without what only one repository knows about the places of its images. It shares
// no image with m.
func withoutOwnGuides(m *manifest.Manifest) *manifest.Manifest {
	plain := *m
	plain.Guests = slices.Clone(m.Guests)
	for i := range plain.Guests {
		g := &plain.Guests[i]
		g.Objects = slices.Clone(g.Objects)
		for n := range g.Objects {
			g.Objects[n].CopyGuide = ""
		}
	}
	return &plain
}

// guide gives the images of a copy guides to its own packs. Without them, each node of a restart would open all packs.
func guide(ctx context.Context, rd *tree.Reader, m *manifest.Manifest) (err error) {
	m.Guests = withoutOwnGuides(m).Guests
	for _, g := range m.Guests {
		for n, o := range g.Objects {
			if o.Guide == "" {
				continue
			}
			if g.Objects[n].CopyGuide, err = rd.GuideFor(ctx, o.Ref()); err != nil {
				return err
			}
		}
	}
	return nil
}
