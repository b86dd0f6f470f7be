package rewind

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/nodeagent/internal/pages"
)

type buffer = [object.LeafBytes]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// piece holds as much memory as is compared at a time. Unlike a leaf, it stays in the processor's cache meanwhile.
type piece = [128 << 10]byte

var pieces = sync.Pool{New: func() any { return new(piece) }}

// eachLeaf reads the leaves of a target that overlap parts, several at a time. Unless use is nil, it calls that with
// the offset and the content of each, which use must not change or keep.
func (p *Plan) eachLeaf(ctx context.Context, t *target, parts extent.Set, use func(int64, []byte) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(runtime.GOMAXPROCS(0))
	for _, i := range leavesIn(parts) {
		g.Go(func() error {
			leaf := leafOf(i, t.origin.Ref.Size)
			spare := buffers.Get().(*buffer)
			defer buffers.Put(spare)
			data, err := p.source.leaf(t.origin.Leaves[i], spare[:leaf.Len], func(into []byte) error {
				image, err := t.open(ctx, p.source.Reader)
				if err == nil {
					_, err = image.ReadAt(ctx, into, leaf.Off)
				}
				return err
			})
			if err != nil || use == nil {
				return err
			}
			return use(leaf.Off, data)
		})
	}
	return g.Wait()
}

func (p *Plan) applyMemory(ctx context.Context, t *target, tracker pages.Tracker) (int64, error) {
	written, err := tracker.Written(t.name)
	if err != nil {
		return 0, err
	}
	var put atomic.Int64
	err = p.eachLeaf(ctx, t, written.Union(t.differs), func(off int64, data []byte) error {
		scratch := pieces.Get().(*piece)
		defer pieces.Put(scratch)
		for want := range slices.Chunk(data, len(scratch)) {
			n, err := tracker.PutBack(ctx, t.name, off, want, scratch[:])
			if err != nil {
				return err
			}
			put.Add(n)
			off += int64(len(want))
		}
		return nil
	})
	return put.Load(), err
}
