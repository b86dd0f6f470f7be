package tree

import (
	"context"
	"fmt"
	"io"

	"fermata/imageio/damage"
	"fermata/imageio/extent"
	"fermata/imageio/object"
)

// All opened images of a Reader share its caches.
const (
	// cachedRuns take 16 MiB with runs of the default size, and 64 MiB at most.
	cachedRuns = 64
	// cachedNodes take 4 MiB, and describe 512 MiB of an image.
	cachedNodes = 256
)

// maxExtents limits the memory for the result of Data, to 256 MiB.
const maxExtents = 1 << 24

// runKey identifies a run of a Reader.
type runKey struct{ pack, run uint32 }

// nodeKey identifies a node, and what its place in an image requires of it.
type nodeKey struct {
	id       object.ID
	kind     object.Kind
	children int
}

// Opened is an image that can be read at any offset. It keeps no file open, so it needs no Close.
//
// Concurrency: all methods may be called from any goroutine.
type Opened struct {
	rd       *Reader
	ref      object.Ref
	branches []object.ID // immutable
}

// Open reads the root of an image.
//
// Preconditions: rd.Lost is nil.
func (rd *Reader) Open(ctx context.Context, ref object.Ref) (*Opened, error) {
	branches, err := rd.branches(ctx, ref, nil)
	if err != nil {
		return nil, fmt.Errorf("open image %s: %w", ref, err)
	}
	return &Opened{rd: rd, ref: ref, branches: branches}, nil
}

// Size returns the size of the image in bytes.
func (o *Opened) Size() int64 { return o.ref.Size }

// ReadAt reads like an io.ReaderAt. It verifies every page before it copies it to p.
func (o *Opened) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, fmt.Errorf("read image %s at %d: negative offset", o.ref, off)
	}
	n := int(min(int64(len(p)), max(o.ref.Size-off, 0)))
	if err := o.read(ctx, p[:n], off); err != nil {
		return 0, fmt.Errorf("read image %s at %d: %w", o.ref, off, err)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (o *Opened) read(ctx context.Context, p []byte, off int64) error {
	clear(p)
	var wants []Want
	err := o.eachPage(ctx, extent.Extent{Off: off, Len: int64(len(p))}, func(page int64, id object.ID) error {
		w, err := o.findIn(ctx, int(page/object.Fanout), id, object.KindPage, page)
		wants = append(wants, w)
		return err
	})
	if err != nil {
		return err
	}
	return o.rd.Fetch(ctx, wants, func(run []byte, batch []Want) error {
		for _, w := range batch {
			if w.Loc.Length != object.PageBytes {
				return damage.New("page "+w.ID.String(), fmt.Errorf("%d bytes", w.Loc.Length))
			}
			at := w.Tag*object.PageBytes - off // negative if p begins inside the page
			copy(p[max(at, 0):], run[w.Loc.Offset:][max(-at, 0):object.PageBytes])
		}
		return nil
	})
}

// Data returns the pages of the image that are not all zeros. If they form millions of extents,
// it includes the zeros between the last ones. It reads only tree nodes.
func (o *Opened) Data(ctx context.Context) (extent.Set, error) {
	var data extent.Set
	var end int64 // of the page before
	err := o.eachPage(ctx, extent.Extent{Len: o.ref.Size}, func(page int64, _ object.ID) error {
		off := page * object.PageBytes
		if data.Count() >= maxExtents {
			off = end
		}
		end = min((page+1)*object.PageBytes, o.ref.Size)
		data.Add(extent.Extent{Off: off, Len: end - off})
		return nil
	})
	if err != nil {
		return extent.Set{}, fmt.Errorf("find data of %s: %w", o.ref, err)
	}
	return data, nil
}

// eachPage calls visit, in ascending order, for the pages that overlap e and are not all zeros.
func (o *Opened) eachPage(ctx context.Context, e extent.Extent, visit func(page int64, id object.ID) error) error {
	if e.Empty() {
		return nil
	}
	first, end := e.Off/object.PageBytes, object.PageCount(e.End())
	for leaf := int(first / object.Fanout); leaf < object.LeafCount(e.End()); leaf++ {
		ids, err := o.Leaf(ctx, leaf)
		if err != nil {
			return err
		}
		base := int64(leaf) * object.Fanout
		for page := max(first, base); page < min(end, base+int64(len(ids))); page++ {
			if id := ids[page-base]; !id.IsZero() {
				if err := visit(page, id); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// Leaf returns the ids of the pages of leaf i, which the caller must not change. It returns nil
// for a leaf of zeros, and for one beyond the end of the image.
func (o *Opened) Leaf(ctx context.Context, i int) ([]object.ID, error) {
	count, branch := object.LeafCount(o.ref.Size), i/object.Fanout
	if i >= count {
		return nil, nil
	}
	leaves, err := o.children(ctx, i, nodeKey{o.branches[branch], object.KindBranch, min(object.Fanout, count-branch*object.Fanout)})
	if err != nil || leaves == nil {
		return nil, err
	}
	return o.children(ctx, i, nodeKey{leaves[i%object.Fanout], object.KindLeaf, o.ref.PagesBelow(i, i+1)})
}

// children returns the children of a node on the way to a leaf through the caches, or nil for a node of zeros.
func (o *Opened) children(ctx context.Context, leaf int, node nodeKey) ([]object.ID, error) {
	rd := o.rd
	if node.id.IsZero() {
		return nil, nil
	}
	return rd.nodeCache.get(ctx, node, func() (ids []object.ID, _ error) {
		w, err := o.findIn(ctx, leaf, node.id, node.kind, 0)
		if err != nil {
			return nil, err
		}
		err = rd.Fetch(ctx, []Want{w}, func(run []byte, batch []Want) (err error) {
			data := run[batch[0].Loc.Offset:][:batch[0].Loc.Length]
			if ids, err = object.DecodeNode(make([]object.ID, 0, node.children), data, node.kind, node.children); err != nil {
				return damage.New(node.kind.String()+" "+node.id.String(), err)
			}
			return nil
		})
		return ids, err
	})
}
