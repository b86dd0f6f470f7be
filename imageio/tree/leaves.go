package tree

import (
	"context"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// ForNodes returns a reader of some nodes, without their children. It reads only the trailers of the
// packs in which x locates them.
func ForNodes(ctx context.Context, store *packstore.Store, x *index.Index, nodes []object.ID) (*Reader, error) {
	var packs []pack.ID
	var wanted IDSet
	for _, id := range nodes {
		if loc, ok := x.Lookup(id); ok {
			packs = append(packs, x.PackID(loc.Pack))
			wanted.Add(id)
		}
	}
	return Load(ctx, store, packs, func(_ pack.ID, o *pack.Object) bool { return wanted.Has(o.ID) })
}
