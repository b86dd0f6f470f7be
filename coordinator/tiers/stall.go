package tiers

import (
	"context"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// noting passes on the progress of one part's drain, and notes when it advances. A node whose repository hangs keeps
// repeating its last report.
func (t *Tiers) noting(cluster string, progress func(*api.Event)) func(*api.Event) {
	var done uint64
	return func(e *api.Event) {
		if e.GetDoneBytes() != done {
			done = e.GetDoneBytes()
			t.advanced.Store(cluster, t.Clock.Now())
		}
		progress(e)
	}
}

// UntilStall returns a context that ends when no drain of a cluster has advanced for so long, whoever has begun it.
func (t *Tiers) UntilStall(ctx context.Context, cluster string, patience time.Duration) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	last := t.Clock.Now()
	go func() {
		for t.Clock.Since(last) < patience {
			select {
			case <-ctx.Done():
				return
			case <-t.Clock.After(time.Second):
			}
			noted, _ := t.advanced.Load(cluster)
			if at, ok := noted.(time.Time); ok && at.After(last) {
				last = at
			}
		}
		cancel(fault.New(fault.Unavailable, "its drain has stored nothing for %s; the repository may hang on a node",
			patience))
	}()
	return ctx, func() { cancel(nil) }
}
