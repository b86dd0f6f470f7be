package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
)

// originPatience bounds how long the first round waits until the trees of restored memory are read. That is ten times
// less work than to read the memory, but the repository may hang.
const originPatience = 5 * time.Second

// Restored is the tracking of a guest's memory from the moment at which it was restored. With it, the guest's first
// checkpoint takes only what has changed since then.
type Restored struct {
	node   *Node
	guest  string
	blocks map[string]repository.Ref // what each block of memory was restored from
	*tracking
}

// TrackRestored begins to track a guest whose memory has just been restored from blocks. Nothing may have written
// to it since, so this comes before its devices are loaded. The caller passes the result to StartRestored,
// or closes it.
func (n *Node) TrackRestored(ctx context.Context, g *guest.Guest, blocks map[string]repository.Ref) (*Restored, error) {
	t, err := n.beginTracking(ctx, g, 0) // no round has a budget yet
	if err != nil {
		return nil, err
	}
	if err := t.tracker.Begin(ctx); err != nil {
		return nil, errors.Join(err, n.endTracking(t))
	}
	return &Restored{node: n, guest: g.Spec.Name, blocks: blocks, tracking: t}, nil
}

// Close ends the tracking.
func (r *Restored) Close() error { return r.node.endTracking(r.tracking) }

// origin is the image from which a block of memory was restored.
type origin struct {
	of      *Restored
	block   string
	image   *repository.Image
	lacking extent.Set // parts that a checkpoint cannot take from image
}

// originSearch reads the trees of restored memory while the guests run.
type originSearch struct {
	cancel context.CancelFunc
	done   chan struct{}
	found  []origin // of the guests for which all blocks were found; may be read when done is closed
}

// takeOver makes the worker the owner of the guests' tracking.
//
// Preconditions: the worker does not run yet.
func (w *worker) takeOver(ctx context.Context, all []*Restored) {
	if len(all) == 0 {
		return
	}
	for _, r := range all {
		w.tracked[r.guest] = r.tracking
	}
	o := &originSearch{done: make(chan struct{})}
	ctx, o.cancel = context.WithCancel(ctx)
	w.origins = o
	go func() {
		defer close(o.done)
		for _, r := range all {
			found, err := r.findOrigins(ctx)
			if err != nil && ctx.Err() == nil {
				r.node.Host.Log.Warn("the next checkpoint reads all memory of a restored guest",
					"cluster", w.rounds.cluster.Name, "guest", r.guest, "error", err)
			}
			o.found = append(o.found, found...)
		}
	}()
}

func (r *Restored) findOrigins(ctx context.Context) (found []origin, err error) {
	repo, err := r.node.Storage.Within(ctx)
	if err != nil {
		return nil, err
	}
	for block, ref := range r.blocks {
		o := origin{of: r, block: block}
		err := pacer.Background(func() (err error) {
			o.image, o.lacking, err = repo.BaseOf(ctx, ref)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("memory %s: %w", block, err)
		}
		found = append(found, o)
	}
	return found, nil
}

// buildOnOrigins makes the images from which guests were restored their baselines. It does so before the first cut
// or never. A guest whose origins are not found in time is captured in full.
func (w *worker) buildOnOrigins(ctx context.Context) error {
	if w.origins == nil {
		return nil
	}
	select {
	case <-w.origins.done:
	case <-time.After(originPatience):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for _, o := range w.endOrigins() {
		base := &o.of.base
		if err := o.of.tracker.Touch(o.block, o.lacking); err != nil {
			*base = baseline{}
			return err
		}
		if base.images == nil {
			*base = baseline{images: map[objectKey]*repository.Image{}, restored: true}
		}
		base.images[objectKey{storage.KindMemory, o.block}] = o.image
	}
	return nil
}

// endOrigins ends the search for origins, and returns what it has found.
func (w *worker) endOrigins() []origin {
	o := w.origins
	if o == nil {
		return nil
	}
	w.origins = nil
	o.cancel()
	<-o.done
	return o.found
}
