package repository

import (
	"fmt"
	"slices"
	"sync/atomic"

	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// Image is an image that a Writer has put. It has the name of the image, its statistics, and
// what PutImage needs to store a later generation incrementally (PutOptions.Base).
//
// It can be a Base once its Writer has finished. It then knows the packs that hold each leaf
// and its pages. Whether they still exist is checked when it is used.
//
// It needs 72 bytes of memory per leaf, and 4 bytes for each pack of a leaf, rounded up by
// the allocator. That is 44 KiB per GiB if each leaf is in one pack, and 64 KiB if it is in
// ten. Generations share the lists of packs. Branches of zeros need no memory, so a large
// disk that is almost empty needs little.
//
// Concurrency: an Image may be the Base of several calls of PutImage at a time.
type Image struct {
	Ref   Ref
	Stats ImageStats

	r *Repository
	// branches holds the leaves of each branch, or nil for a branch of zeros. Immutable once
	// settled.
	branches [][]leaf

	top holders // of the root and the branches; has only packs once settled

	open    []openLeaf  // until settled: leaves with objects in packs that are not finalised
	settled atomic.Bool // reports whether held is complete
}

// leaf is what a later generation inherits with a leaf. The zero value is a leaf of zeros.
type leaf struct {
	id      object.ID
	packs   []uint32 // ordinals in the index, ascending; shared between generations, so immutable
	print   uint64   // fingerprint; 0: none
	nonZero int32    // bytes of pages that are not all zeros
}

// leaf returns leaf i.
func (img *Image) leaf(i int) leaf {
	if b := img.branches[i/object.Fanout]; b != nil {
		return b[i%object.Fanout]
	}
	return leaf{}
}

// Leaves yields the leaves that are not all zeros.
func (img *Image) Leaves(yield func(object.ID) bool) {
	for _, branch := range img.branches {
		for _, l := range branch {
			if !l.id.IsZero() && !yield(l.id) {
				return
			}
		}
	}
}

// Complete reports whether the index still has all packs of img, so that it can be a Base.
func (img *Image) Complete() bool {
	seen := map[uint32]bool{}
	for _, branch := range img.branches {
		for _, l := range branch {
			for _, ordinal := range l.packs {
				if !seen[ordinal] && !img.r.index.Has(img.r.index.PackID(ordinal)) {
					return false
				}
				seen[ordinal] = true
			}
		}
	}
	return true
}

// reserve makes room for leaf i and its neighbours, in an image of size bytes. Afterwards, their workers can set them.
func (img *Image) reserve(i int, size int64) {
	if b := i / object.Fanout; img.branches[b] == nil {
		img.branches[b] = make([]leaf, min(object.Fanout, object.LeafCount(size)-b*object.Fanout))
	}
}

// set replaces leaf i, for which reserve has made room.
func (img *Image) set(i int, l leaf) { img.branches[i/object.Fanout][i%object.Fanout] = l }

// openLeaf names the runs of a leaf whose packs are not finalised yet.
type openLeaf struct {
	leaf int
	runs []*pendingRun
}

// settle completes img when all packs of its Writer are finalised. own has their ordinals.
func (img *Image) settle(own map[pack.ID]uint32) {
	var scratch []uint32
	for _, o := range img.open {
		l := img.leaf(o.leaf)
		scratch = append(scratch[:0], l.packs...)
		for _, run := range o.runs {
			scratch = append(scratch, own[run.pack])
		}
		l.packs = sortedClone(scratch)
		img.set(o.leaf, l)
	}
	for _, run := range img.top.runs {
		img.top.addPack(own[run.pack])
	}
	img.open, img.top.runs = nil, nil
	img.settled.Store(true)
}

// sortedClone returns the distinct ordinals of s, nil for none. It reorders s.
func sortedClone(s []uint32) []uint32 {
	slices.Sort(s)
	return append([]uint32(nil), slices.Compact(s)...)
}

// checkBase returns an error if img cannot be the Base of an image of size bytes in r.
func (img *Image) checkBase(r *Repository, size int64) error {
	switch {
	case img.Ref.Size != size:
		return fmt.Errorf("base of %d bytes for an image of %d", img.Ref.Size, size)
	case img.r.index != r.index:
		return fmt.Errorf("base was put through another Repository value: %w", ErrBaseGone)
	case !img.settled.Load():
		return fmt.Errorf("writer of the base has not finished: %w", ErrBaseGone)
	default:
		return img.checkLeaves()
	}
}

// holders collects the places of a leaf's objects: the ordinals of packs that the index
// knows, and runs that will be in other packs.
type holders struct {
	packs []uint32
	runs  []*pendingRun
}

func (h *holders) reset() {
	h.packs = h.packs[:0]
	h.runs = h.runs[:0]
}

// addPack may add a pack twice; sortedClone removes duplicates.
func (h *holders) addPack(ordinal uint32) {
	if n := len(h.packs); n == 0 || h.packs[n-1] != ordinal {
		h.packs = append(h.packs, ordinal)
	}
}

// addRun searches from the end, because most pages are in the same run as the page before.
func (h *holders) addRun(run *pendingRun) {
	for i := len(h.runs) - 1; i >= 0; i-- {
		if h.runs[i] == run {
			return
		}
	}
	h.runs = append(h.runs, run)
}
