package tree

import (
	"context"
	"fmt"
	"slices"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/sentinel"
)

// ErrUnknown says that an index lacks an object.
var ErrUnknown = sentinel.New("not-found", "in no usable pack")

// PackSet maps the ordinals of packs in an index to their IDs.
type PackSet map[uint32]pack.ID

// Search finds the packs that hold an image. It looks up all its objects in an index, one level of
// the tree after the other, and reads no pages.
type Search struct {
	Store *packstore.Store
	Index *index.Index
	Found func(pages []object.ID) // is called with the pages of each window; optional

	Nodes, Pages PackSet // packs in which Run has found such objects, also after an error
}

// Run searches for an image.
//
// On error: ErrUnknown, damage, or the error of the file system.
func (s *Search) Run(ctx context.Context, ref object.Ref) error {
	return s.windows(ctx, ref, func(_ int, _, pages []object.ID) error {
		err := s.lookUp(pages, s.Pages)
		if err == nil && s.Found != nil {
			s.Found(pages)
		}
		return err
	})
}

// Leaves searches only for the tree of an image. It calls visit, in order, with each leaf that is not all zeros.
//
// On error: as for Run.
func (s *Search) Leaves(ctx context.Context, ref object.Ref, visit func(i int, leaf object.ID, pages []object.ID)) error {
	return s.windows(ctx, ref, func(first int, leaves, pages []object.ID) error {
		for i, id := range leaves {
			if !id.IsZero() {
				visit(first+i, id, pages[i*object.Fanout:min((i+1)*object.Fanout, len(pages))])
			}
		}
		return nil
	})
}

// windows calls visit with each window of leaves that is not all zeros, and with their pages.
func (s *Search) windows(ctx context.Context, ref object.Ref, visit func(first int, leaves, pages []object.ID) error) error {
	s.Nodes, s.Pages = PackSet{}, PackSet{}
	rd, err := s.readerOf(ctx, []object.ID{ref.ID})
	if err != nil {
		return err
	}
	branches, err := rd.branches(ctx, ref, nil)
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
	for first := 0; first < len(leaves); first += WindowLeaves {
		end := min(first+WindowLeaves, len(leaves))
		if !slices.ContainsFunc(leaves[first:end], func(id object.ID) bool { return !id.IsZero() }) {
			continue
		}
		pages, err := rd.Below(ctx, leaves[first:end], object.KindLeaf, ref.PagesBelow(first, end), nil)
		if err != nil {
			return err
		}
		if err := visit(first, leaves[first:end], pages); err != nil {
			return err
		}
	}
	return nil
}

// readerOf returns a reader that knows the given nodes.
func (s *Search) readerOf(ctx context.Context, nodes []object.ID) (*Reader, error) {
	if err := s.lookUp(nodes, s.Nodes); err != nil {
		return nil, err
	}
	return ForNodes(ctx, s.Store, s.Index, nodes)
}

// lookUp adds the packs of objects to a set.
func (s *Search) lookUp(ids []object.ID, to PackSet) error {
	for _, id := range ids {
		if id.IsZero() {
			continue
		}
		loc, known := s.Index.Lookup(id)
		if !known {
			return fmt.Errorf("object %s: %w", id, ErrUnknown)
		}
		if _, seen := to[loc.Pack]; !seen {
			to[loc.Pack] = s.Index.PackID(loc.Pack)
		}
	}
	return nil
}
