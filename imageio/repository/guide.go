package repository

import (
	"context"
	"fmt"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// Guide returns the text of the tree.Guide for an image that was put through w or included, and otherwise "".
//
// Preconditions: Finish has succeeded.
func (w *Writer) Guide(ref Ref) string {
	w.mu.Lock()
	img, included := w.settled[ref], w.included[ref]
	w.mu.Unlock()
	if img == nil {
		return guideTo(included)
	}
	guide, references := tree.Guide{DataBytes: img.Stats.NonZeroBytes}, w.r.references.all()
	for _, ordinal := range img.top.packs {
		guide.AddTop(w.r.index.PackID(ordinal))
	}
	for b, branch := range img.branches {
		for i, l := range branch {
			for _, ordinal := range l.packs {
				id := w.r.index.PackID(ordinal)
				guide.AddLeaf(b*object.Fanout+i, id, references[id])
			}
		}
	}
	return guide.Encode()
}

// guideTo returns a guide that sends a reader to all of these packs at once. It does not know the size of the data.
func guideTo(packs tree.PackSet) string {
	if len(packs) == 0 {
		return ""
	}
	var guide tree.Guide
	for _, id := range packs {
		guide.AddTop(id)
	}
	return guide.Encode()
}

// NewGuidedReader is like NewReader, but opens no pack yet. For an image that was passed to Follow, the Reader reads
// only the trailers of packs from which it needs objects.
func (r *Repository) NewGuidedReader(packs []string) (*Reader, error) {
	objects, err := tree.OpenGuided(r.Packs, packs)
	if err != nil {
		return nil, err
	}
	return &Reader{objects}, nil
}

// NewPartReader is NewGuidedReader for some of the packs of a checkpoint, which is named as CLUSTER@EPOCH. The Reader
// looks at the others only for an object that it cannot read in these. Without a name, there are no others.
func (r *Repository) NewPartReader(packs []string, checkpoint string) (*Reader, error) {
	rd, err := r.NewGuidedReader(packs)
	if err != nil || checkpoint == "" {
		return rd, err
	}
	e, ok := manifest.ParseRound(checkpoint)
	if !ok {
		return nil, fmt.Errorf("%q names no checkpoint", checkpoint)
	}
	rd.objects.Widen(func() ([]string, error) {
		rec, err := r.ReadOutcome(e)
		if catalog.IsOutage(err) {
			return nil, err
		}
		if rec.Manifest == nil { // it has been deleted meanwhile
			return nil, nil
		}
		return rec.Manifest.Packs, nil
	})
	return rd, nil
}

// Inherit spares a new Reader of NewGuidedReader the trailers that an earlier one with the same packs has read. Nobody
// may use that one any more.
func (rd *Reader) Inherit(earlier *Reader) { rd.objects.Inherit(earlier.objects) }

// Follow gives the Reader the result of Writer.Guide for an image. A guide that is wrong only costs time.
func (rd *Reader) Follow(ref Ref, guide string) { rd.objects.Follow(ref, guide) }

// DataBytes returns the size of an image's pages that are not all zeros, if its guide tells.
func (rd *Reader) DataBytes(ref Ref) (bytes int64, known bool) {
	if guide := rd.objects.GuideOf(ref); guide != nil && guide.DataBytes > 0 {
		return guide.DataBytes, true
	}
	return 0, false
}

// Objects returns how many objects the Reader knows. Each takes index.ObjectBytes of memory.
func (rd *Reader) Objects() int { return rd.objects.Index.Len() }

// KnowsAll reports whether the Reader has read all trailers.
func (rd *Reader) KnowsAll() bool { return rd.objects.KnowsAll() }

// Leaves returns the IDs of all leaves of an image, zero for leaves of zeros. Where two images have the same ID, their
// object.LeafBytes are equal.
func (rd *Reader) Leaves(ctx context.Context, ref Ref) ([]object.ID, error) {
	return rd.objects.Leaves(ctx, ref)
}

// LeafIDs is Reader.Leaves for an image that was put.
func (img *Image) LeafIDs() []object.ID {
	ids := make([]object.ID, object.LeafCount(img.Ref.Size))
	for i := range ids {
		ids[i] = img.leaf(i).id
	}
	return ids
}
