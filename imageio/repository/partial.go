package repository

import (
	"context"
	"fmt"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// Partial is what one Repository value can use of an image, for PutOptions.Partial. It may lack leaves. So it has no
// reference and shows no leaves: nothing can be restored from it. It is immutable.
type Partial struct {
	have    *Image // has zeros in place of lacking, and the reference of that content
	lacking extent.Set
}

// Lacking returns the leaves that PutImage reads from its source even if they have not changed.
func (p *Partial) Lacking() extent.Set { return p.lacking }

// UsableIn reports whether p was made for r, and r still has all its packs.
func (p *Partial) UsableIn(r *Repository) bool { return r.Owns(p.have) && p.have.Complete() }

// Find returns what r can use of an image that the repository has. It reads the image's tree, but none of its pages.
// The result lacks the leaves with pages that the index does not know, such as those in files outside the repository.
//
// On error: the index lacks a part of the tree, or that is damaged.
func (r *Repository) Find(ctx context.Context, ref Ref) (*Partial, error) {
	whole, unknown := r.emptyImage(ref), map[int]bool{}
	search := tree.Search{Store: r.Packs, Index: r.index}
	err := search.Leaves(ctx, ref, func(i int, id object.ID, pages []object.ID) {
		l, known := r.leafOf(leafPart(i, ref.Size), id, pages)
		if !known {
			l, unknown[i] = leaf{id: id}, true
		}
		whole.reserve(i, ref.Size)
		whole.set(i, l)
	})
	if err != nil {
		return nil, fmt.Errorf("find image %s: %w", ref, err)
	}
	return r.partOf(whole, func(i int) ([]uint32, bool) { return whole.leaf(i).packs, !unknown[i] })
}

// Fit returns what r can use of an image that any Repository value has put.
//
// Unless onto is nil, the result needs no packs of the repository but those of onto, which is another generation of
// the image. If r does not come from OnTier, the result needs no transient packs.
//
// On error: ErrWrongLeaves.
func (r *Repository) Fit(img, onto *Image) (*Partial, error) {
	if onto == nil && r.Owns(img) {
		return &Partial{have: img}, nil // PutImage checks its leaves
	}
	return r.partOf(img, func(i int) ([]uint32, bool) {
		if onto != nil && onto.Ref.Size == img.Ref.Size && onto.leaf(i).id == img.leaf(i).id {
			return r.ordinals(onto.r, onto.leaf(i).packs, false)
		}
		return r.ordinals(img.r, img.leaf(i).packs, onto != nil)
	})
}

// partOf returns the leaves of an image for which locate finds packs in r.
func (r *Repository) partOf(whole *Image, locate func(leaf int) (packs []uint32, usable bool)) (*Partial, error) {
	if err := whole.checkLeaves(); err != nil {
		return nil, err
	}
	p, size := &Partial{have: r.emptyImage(whole.Ref)}, whole.Ref.Size
	for b, branch := range whole.branches {
		for n, l := range branch {
			if l.id.IsZero() {
				continue
			}
			i, usable := b*object.Fanout+n, false
			if l.packs, usable = locate(i); !usable {
				p.lacking.Add(leafPart(i, size))
				continue
			}
			p.have.reserve(i, size)
			p.have.set(i, l)
		}
	}
	if !p.lacking.Empty() {
		p.have.Ref = p.have.sum()
	}
	p.have.settled.Store(true)
	return p, nil
}

func (r *Repository) emptyImage(ref Ref) *Image {
	return &Image{Ref: ref, r: r, branches: make([][]leaf, object.BranchCount(ref.Size))}
}

// BaseOf is Find for PutOptions.Base. The result has zeros in place of lacking, and the reference of that content. The
// source must report these parts as changed.
func (r *Repository) BaseOf(ctx context.Context, ref Ref) (base *Image, lacking extent.Set, err error) {
	p, err := r.Find(ctx, ref)
	if err != nil {
		return nil, extent.Set{}, err
	}
	return p.have, p.lacking, nil
}

// Rebase is Fit with the results of BaseOf.
func (r *Repository) Rebase(img, onto *Image) (base *Image, lacking extent.Set) {
	p, err := r.Fit(img, onto)
	if err != nil {
		return img, extent.Set{} // PutImage refuses it for the same reason
	}
	return p.have, p.lacking
}

// buildOn makes a Partial the Base of the put.
func (p *put) buildOn(base *Partial) error {
	// A lacking leaf is not all zeros, so it can be a hole only after a change.
	holes := base.lacking.Subtract(p.data.Union(p.changed).RoundOut(object.LeafBytes))
	if p.tracked != nil && !holes.Empty() {
		return fmt.Errorf("%d bytes are neither in the base nor in the source: %w", holes.Bytes(), ErrDiverged)
	}
	p.opt.Base, p.changed = base.have, p.changed.Union(base.lacking)
	return nil
}

// ordinals translates the ordinals that packs have in from, and reports whether r may rely on all of these packs.
func (r *Repository) ordinals(from *Repository, packs []uint32, onlyTransient bool) (_ []uint32, usable bool) {
	here := make([]uint32, len(packs))
	for i, ordinal := range packs {
		id := from.index.PackID(ordinal)
		if onlyTransient && !id.Transient() {
			return nil, false
		}
		if r.transient {
			here[i] = r.index.Add(id, nil) // without its objects, so that no new leaf relies on them
		} else if here[i], usable = r.index.Ordinal(id); !usable {
			return nil, false
		}
	}
	slices.Sort(here)
	return here, true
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
