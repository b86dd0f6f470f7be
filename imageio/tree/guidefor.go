package tree

import (
	"context"

	"fermata/imageio/object"
)

// GuideFor returns the text of a Guide to an image in the packs of a Reader of Open. It reads the image's tree.
func (rd *Reader) GuideFor(ctx context.Context, ref object.Ref) (string, error) {
	var guide Guide
	branches, err := rd.branches(ctx, ref, nil)
	if err != nil {
		return "", err
	}
	for _, id := range append(branches, ref.ID) {
		if loc, known := rd.Index.Lookup(id); known {
			guide.AddTop(rd.Index.PackID(loc.Pack))
		}
	}
	search := Search{Store: rd.store, Index: rd.Index}
	err = search.Leaves(ctx, ref, func(i int, leaf object.ID, pages []object.ID) {
		holders := map[uint32]bool{}
		if loc, known := rd.Index.Lookup(leaf); known {
			holders[loc.Pack] = true
		}
		for n, page := range pages {
			if loc, known := rd.Index.Lookup(page); known {
				holders[loc.Pack] = true
				guide.DataBytes += min(object.PageBytes, ref.Size-int64(i*object.Fanout+n)*object.PageBytes)
			}
		}
		for ordinal := range holders {
			guide.AddLeaf(i, rd.Index.PackID(ordinal), rd.FileOf(ordinal) != nil)
		}
	})
	return guide.Encode(), err
}
