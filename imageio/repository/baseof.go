package repository

import (
	"context"
	"fmt"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// BaseOf makes an image that the repository has usable as PutOptions.Base, for a source that was restored from it.
// It reads the image's tree, but none of its pages.
//
// lacking are the leaves with pages that the index does not know, such as those in files outside the repository.
// The result has zeros there, so the source must report them as changed.
//
// On error: the index lacks a part of the tree, or that is damaged.
func (r *Repository) BaseOf(ctx context.Context, ref Ref) (base *Image, lacking extent.Set, err error) {
	base = &Image{Ref: ref, r: r, branches: make([][]leaf, object.BranchCount(ref.Size))}
	search := tree.Search{Store: r.Packs, Index: r.index}
	err = search.Leaves(ctx, ref, func(i int, id object.ID, pages []object.ID) {
		part := leafPart(i, ref.Size)
		if l, known := r.leafOf(part, id, pages); known {
			base.reserve(i, ref.Size)
			base.set(i, l)
		} else {
			lacking.Add(part)
		}
	})
	if err != nil {
		return nil, extent.Set{}, fmt.Errorf("find image %s: %w", ref, err)
	}
	base.settled.Store(true)
	return base, lacking, nil
}

// leafOf looks a leaf and its pages up in the index.
func (r *Repository) leafOf(part extent.Extent, id object.ID, pages []object.ID) (l leaf, known bool) {
	var in holders
	find := func(id object.ID) bool {
		loc, known := r.index.Lookup(id)
		in.addPack(loc.Pack)
		return known
	}
	for n, page := range pages {
		if page.IsZero() {
			continue
		}
		if !find(page) {
			return leaf{}, false
		}
		l.nonZero += int32(pageOf(part, n).Len)
	}
	known = find(id)
	l.id, l.packs = id, sortedClone(in.packs)
	return l, known
}
