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
	_, packs, err := r.Carry(ctx, m, guests)
	return packs, err
}

// Carry is like PacksOf, and also returns the guests with guides to those packs.
func (r *Repository) Carry(
	ctx context.Context, m *manifest.Manifest, guests []manifest.Guest,
) (_ []manifest.Guest, packs []string, err error) {
	var guides []string
	for _, g := range guests {
		guides = append(guides, GuidesOf(g)...)
	}
	if own := tree.ListOf(m.Packs).Holding(guides); len(own) < len(m.Packs) {
		if carried, packs, err := r.carryIn(ctx, own, guests); err == nil {
			return carried, packs, nil
		}
	}
	return r.carryIn(ctx, m.Packs, guests)
}

func (r *Repository) carryIn(
	ctx context.Context, among []string, guests []manifest.Guest,
) (_ []manifest.Guest, packs []string, _ error) {
	objects, err := tree.Open(ctx, r.Packs, among)
	if err != nil {
		return nil, nil, err
	}
	guests = slices.Clone(guests)
	for i := range guests {
		g := &guests[i]
		g.Objects = slices.Clone(g.Objects)
		for n, o := range g.Objects {
			s := tree.Search{Store: r.Packs, Index: objects.Index}
			if err = s.Run(ctx, o.Ref()); err == nil {
				o.Guide, err = objects.GuideFor(ctx, o.Ref())
			}
			if err != nil {
				return nil, nil, fmt.Errorf("%s %s of guest %s: %w", o.Kind, o.Name, g.Name, err)
			}
			g.Objects[n].Guide, g.Objects[n].CopyGuide = o.Guide, ""
			for _, found := range []tree.PackSet{s.Nodes, s.Pages} {
				for _, id := range found {
					packs = append(packs, id.String())
				}
			}
		}
	}
	slices.Sort(packs)
	return guests, slices.Compact(packs), nil
}
