package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/tree"
)

// Included remembers in which packs Include has found an image. The zero value remembers nothing.
// It is valid only for the Repository whose Writer has returned it.
type Included struct {
	ref   Ref
	packs packSet
}

// packSet maps the ordinals of packs in the index to their IDs.
type packSet map[uint32]pack.ID

// Include makes an image that the repository has a part of the round, as if it had been put. It
// reads the image's tree, but none of its pages. It reads nothing at all if before is an earlier
// result for this image, and the packs are still there.
//
// On error: ErrBaseGone if the index lacks a part of the image, or if its tree is damaged. PutImage
// then stores those parts again.
func (w *Writer) Include(ctx context.Context, ref Ref, before Included) (Included, error) {
	valid := before.ref == ref && len(before.packs) > 0
	for _, id := range before.packs {
		valid = valid && w.r.index.Has(id)
	}
	packs := before.packs
	if !valid {
		s := search{r: w.r, nodes: packSet{}, pages: packSet{}}
		err := s.run(ctx, ref)
		if damage.Shows(err) {
			w.r.Forget(slices.Collect(maps.Values(s.nodes))) // or PutImage would rely on the damaged node
			err = errors.Join(ErrBaseGone, err)
		}
		if err != nil {
			return Included{}, fmt.Errorf("find image %s: %w", ref, err)
		}
		packs = s.pages
		maps.Copy(packs, s.nodes)
	}
	wk, err := w.worker(ctx)
	if err != nil {
		return Included{}, err
	}
	for ordinal := range packs {
		wk.use(ordinal)
	}
	w.workers <- wk
	return Included{ref, packs}, nil
}

// search looks up all objects of an image in the index, one level of its tree after the other.
type search struct {
	r            *Repository
	nodes, pages packSet // packs in which it has found such objects
}

func (s search) run(ctx context.Context, ref Ref) error {
	rd, err := s.readerOf(ctx, []object.ID{ref.ID})
	if err != nil {
		return err
	}
	branches, err := rd.Branches(ctx, ref)
	if err != nil {
		return err
	}
	if rd, err = s.readerOf(ctx, branches); err != nil {
		return err
	}
	leaves, err := rd.Below(ctx, branches, object.KindBranch, object.LeafCount(ref.Size), nil)
	if err != nil {
		return err
	}
	if rd, err = s.readerOf(ctx, leaves); err != nil {
		return err
	}
	for first := 0; first < len(leaves); first += tree.WindowLeaves {
		end := min(first+tree.WindowLeaves, len(leaves))
		if allZero(leaves[first:end]) {
			continue
		}
		pages, err := rd.Below(ctx, leaves[first:end], object.KindLeaf, ref.PagesBelow(first, end), nil)
		if err != nil {
			return err
		}
		if err := s.lookUp(pages, s.pages); err != nil {
			return err
		}
	}
	return nil
}

// readerOf returns a reader that knows the given nodes.
func (s search) readerOf(ctx context.Context, nodes []object.ID) (*tree.Reader, error) {
	if err := s.lookUp(nodes, s.nodes); err != nil {
		return nil, err
	}
	return tree.Load(ctx, s.r.Packs, slices.Collect(maps.Values(s.nodes)), tree.Nodes)
}

// lookUp adds the packs of objects to a set.
func (s search) lookUp(ids []object.ID, to packSet) error {
	for _, id := range ids {
		if id.IsZero() {
			continue
		}
		loc, known := s.r.index.Lookup(id)
		if !known {
			return fmt.Errorf("object %s is in no usable pack: %w", id, ErrBaseGone)
		}
		if _, seen := to[loc.Pack]; !seen {
			to[loc.Pack] = s.r.index.PackID(loc.Pack)
		}
	}
	return nil
}
