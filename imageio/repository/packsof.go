package repository

import (
	"context"
	"fmt"
	"slices"

	"fermata/imageio/manifest"
	"fermata/imageio/tree"
)

// PacksOf returns, sorted, the packs that hold the images of some guests of a checkpoint. It reads their trees, but
// none of their pages. A round that lists these images must claim the packs before it commits.
func (r *Repository) PacksOf(ctx context.Context, m *manifest.Manifest, guests []manifest.Guest) ([]string, error) {
	objects, err := tree.Open(ctx, r.Packs, m.Packs)
	if err != nil {
		return nil, err
	}
	var packs []string
	for _, g := range guests {
		for _, o := range g.Objects {
			s := tree.Search{Store: r.Packs, Index: objects.Index}
			if err := s.Run(ctx, o.Ref()); err != nil {
				return nil, fmt.Errorf("%s %s of guest %s: %w", o.Kind, o.Name, g.Name, err)
			}
			for _, found := range []tree.PackSet{s.Nodes, s.Pages} {
				for _, id := range found {
					packs = append(packs, id.String())
				}
			}
		}
	}
	slices.Sort(packs)
	return slices.Compact(packs), nil
}
