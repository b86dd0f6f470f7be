package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// Included remembers in which packs Include has found an image. The zero value remembers nothing.
// It is valid only for the Repository whose Writer has returned it.
type Included struct {
	ref   Ref
	packs tree.PackSet
}

// Guide returns the text of a tree.Guide to those packs, or "" for the zero value.
func (in Included) Guide() string { return guideTo(in.packs) }

// Include makes an image that the repository has a part of the round, as if it had been put. It
// reads the image's tree, but none of its pages. It reads nothing at all if before is an earlier
// result for this image, and the packs are still there. Otherwise it calls found, unless that is
// nil, with the ids of the pages.
//
// On error: ErrBaseGone if the index lacks a part of the image, or if its tree is damaged. PutImage
// then stores those parts again.
func (w *Writer) Include(ctx context.Context, ref Ref, before Included, found func([]object.ID)) (Included, error) {
	valid := before.ref == ref && len(before.packs) > 0
	for _, id := range before.packs {
		valid = valid && w.r.index.Has(id)
	}
	packs := before.packs
	if !valid {
		s := tree.Search{Store: w.r.Packs, Index: w.r.index, Found: found}
		err := s.Run(ctx, ref)
		if damage.Shows(err) {
			w.r.Forget(slices.Collect(maps.Values(s.Nodes))) // or PutImage would rely on the damaged node
		}
		if damage.Shows(err) || errors.Is(err, tree.ErrUnknown) {
			err = fmt.Errorf("%w: %w", ErrBaseGone, err)
		}
		if err != nil {
			return Included{}, fmt.Errorf("find image %s: %w", ref, err)
		}
		packs = s.Pages
		maps.Copy(packs, s.Nodes)
	}
	wk, err := w.worker(ctx)
	if err != nil {
		return Included{}, err
	}
	for ordinal := range packs {
		wk.use(ordinal)
	}
	w.workers <- wk
	w.mu.Lock()
	defer w.mu.Unlock()
	w.included[ref] = packs
	return Included{ref, packs}, nil
}
