package tree

import (
	"context"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// ForLeaves returns a reader of some leaves, without their pages. It reads only the trailers of the
// packs in which x locates them.
func ForLeaves(ctx context.Context, store *packstore.Store, x *index.Index, leaves []object.ID) (*Reader, error) {
	var packs []pack.ID
	var wanted IDSet
	for _, id := range leaves {
		if loc, ok := x.Lookup(id); ok {
			packs = append(packs, x.PackID(loc.Pack))
			wanted.Add(id)
		}
	}
	return Load(ctx, store, packs, func(_ pack.ID, o *pack.Object) bool { return wanted.Has(o.ID) })
}
