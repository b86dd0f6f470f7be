package capture

import (
	"context"
	"runtime"

	"golang.org/x/sync/errgroup"
)

// stripeChunks is the size of a stripe. Its first protection takes about 1.6 s.
const stripeChunks = 32 << 30 / chunkBytes

// stripe is a part of a region that one processor handles, where work grows with the size of memory.
type stripe struct {
	region     *region // immutable
	begin, end int     // indexes of its chunks; immutable
	protected  int     // the chunks before this one have been protected once; owned by Tracker.Arm
}

// stripesOf divides regions into stripes with at most the given number of chunks.
func stripesOf(regions []*region, chunks int) (stripes []*stripe) {
	for _, r := range regions {
		for i := 0; i < len(r.chunks); i += chunks {
			stripes = append(stripes, &stripe{region: r, begin: i, end: min(i+chunks, len(r.chunks)), protected: i})
		}
	}
	return stripes
}

// eachStripe calls f for all stripes until one call fails. If a region has several stripes, it uses all
// processors, because one would need a minute for a guest of 1.2 TiB. Otherwise it stays on the caller's
// thread, which may have a low priority.
func (t *Tracker) eachStripe(ctx context.Context, f func(context.Context, *stripe) error) error {
	if len(t.stripes) == len(t.regions) {
		for _, s := range t.stripes {
			if err := f(ctx, s); err != nil {
				return err
			}
		}
		return nil
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(max(runtime.GOMAXPROCS(0)-1, 1)) // one is left for faults
	for _, s := range t.stripes {
		group.Go(func() error { return f(ctx, s) })
	}
	return group.Wait()
}

// each calls f for the chunks of s from begin to end, each while it is locked.
func (s *stripe) each(ctx context.Context, begin, end int, f func(chunkRef, *chunk) error) error {
	for i := begin; i < end; i++ {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		ref := chunkRef{s.region, i}
		ch := ref.chunk()
		ch.mu.Lock()
		err := f(ref, ch)
		ch.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}
