package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
	"fermata/protocol/wait"
)

const (
	// originPatience bounds how long the first round waits until the trees of restored memory are read. That is ten
	// times less work than to read the memory, but the repository may hang.
	originPatience = 5 * time.Second

	// originDelay is how long that work waits unless a round needs it. Guests that have just been restored need the
	// processors, and an experiment may soon roll them back again.
	originDelay = 2 * time.Second
)

// Origin is an image in the repository that memory or a disk was equal to when its writes began to be tracked.
type Origin struct {
	Ref    repository.Ref
	Guide  string
	Packs  []string
	Leaves []object.ID // see repository.Reader.Leaves; nil if they have not been read
}

// Restored is the tracking of a guest's memory and disks while no rounds own it: from the moment at which they were
// restored, and during a rollback in place. With it, the guest's next checkpoint takes only what has changed.
type Restored struct {
	node  *Node
	guest string
	disks map[string]*baseline // by name
	*tracking
}

// TrackRestored begins to track a guest whose memory has just been restored. Nothing may have written to it since, so
// this comes before its devices are loaded. The caller says with SetOrigin what the guest was restored from. Then it
// passes the result to StartRestored, or closes it.
func (n *Node) TrackRestored(ctx context.Context, g *guest.Guest) (*Restored, error) {
	t, err := n.beginTracking(ctx, g, 0) // no round has a budget yet
	if err != nil {
		return nil, err
	}
	if err := t.tracker.Begin(ctx); err != nil {
		return nil, errors.Join(err, n.endTracking(t))
	}
	return &Restored{node: n, guest: g.Spec.Name, disks: map[string]*baseline{}, tracking: t}, nil
}

// Tracker returns the tracker of the guest's memory.
func (r *Restored) Tracker() *capture.Tracker { return r.tracker }

func (r *Restored) baseline(kind, name string) *baseline {
	if kind == storage.KindMemory {
		return &r.base
	}
	if r.disks[name] == nil {
		r.disks[name] = &baseline{}
	}
	return r.disks[name]
}

// SetOrigin says what a block of memory, or the data of a disk, is equal to now.
func (r *Restored) SetOrigin(kind, name string, o Origin) {
	base, key := r.baseline(kind, name), objectKey{kind, name}
	if base.origins == nil {
		base.origins = map[objectKey]Origin{}
	}
	base.origins[key], base.restored = o, true
	if image := base.images[key]; image != nil && (image.Ref != o.Ref || base.partial) {
		delete(base.images, key)
	}
}

// Origin returns what a block of memory, or the data of a disk, was equal to before the writes that are known.
func (r *Restored) Origin(kind, name string) (_ Origin, known bool) {
	base, key := r.baseline(kind, name), objectKey{kind, name}
	if o, known := base.origins[key]; known {
		return o, true
	}
	if image := base.images[key]; image != nil {
		return Origin{Ref: image.Ref, Leaves: image.LeafIDs()}, true
	}
	return Origin{}, false
}

// Close ends the tracking.
func (r *Restored) Close() error { return r.node.endTracking(r.tracking) }

// foundOrigin is an Origin on which a checkpoint can build.
type foundOrigin struct {
	base    *baseline
	key     objectKey
	ref     repository.Ref
	tracker *capture.Tracker  // nil for a disk
	image   *repository.Image // nil until it is found
	lacking extent.Set        // parts that a checkpoint cannot take from image
}

// originSearch reads the trees of restored memory and disks while the guests run.
type originSearch struct {
	cancel context.CancelFunc
	hurry  func() // ends originDelay
	done   chan struct{}
	all    []foundOrigin // may be read when done is closed
}

// takeOver makes the worker the owner of the guests' tracking. It adds packs to the index in the background.
//
// Preconditions: the worker does not run yet.
func (w *worker) takeOver(ctx context.Context, all []*Restored, packs []string) {
	if len(all) == 0 && len(packs) == 0 {
		return
	}
	ids, _ := packstore.ParseIDs(packs)                   // the restore has checked them
	inTier := slices.ContainsFunc(ids, pack.ID.Transient) // then no stable checkpoint can build on the origins
	o := &originSearch{done: make(chan struct{})}
	add := func(base *baseline, tracker *capture.Tracker) {
		for key, origin := range base.origins {
			if base.images[key] == nil {
				o.all = append(o.all, foundOrigin{base: base, key: key, ref: origin.Ref, tracker: tracker})
			}
		}
	}
	for _, r := range all {
		w.tracked[r.guest] = r.tracking
		add(&r.base, r.tracker)
		for name, base := range r.disks {
			w.bases[volumeKey{r.guest, objectKey{storage.KindDiskData, name}}] = base
			add(base, nil)
		}
	}
	ctx, o.cancel = context.WithCancel(ctx)
	delay, hurry := context.WithCancel(ctx)
	o.hurry, w.origins = hurry, o
	go func() {
		defer close(o.done)
		defer o.hurry()
		_ = wait.For(delay, originDelay) // its early end is no error
		if err := w.findOrigins(ctx, o.all, packs); err != nil && ctx.Err() == nil && !inTier {
			w.rounds.node.Host.Log.Warn("the next checkpoint reads restored guests in full",
				"cluster", w.rounds.cluster.Name, "error", err)
		}
	}()
}

func (w *worker) findOrigins(ctx context.Context, all []foundOrigin, packs []string) error {
	repo, err := w.rounds.node.Storage.Within(ctx)
	if err != nil || ctx.Err() != nil {
		return err
	}
	c := w.rounds.cluster
	errs := []error{repo.RefreshFor(ctx, manifest.Round{Cluster: c.Name, Epoch: c.Record().Epoch}, packs...)}
	for i := range all {
		errs = append(errs, pacer.Background(func() (err error) {
			all[i].image, all[i].lacking, err = repo.BaseOf(ctx, all[i].ref)
			return err
		}))
	}
	return errors.Join(errs...)
}

// buildOnOrigins makes the images from which guests were restored their baselines. It does so before the first cut
// or never. A volume whose origins are not found in time is captured in full.
func (w *worker) buildOnOrigins(ctx context.Context) error {
	if w.origins == nil {
		return nil
	}
	w.origins.hurry()
	select {
	case <-w.origins.done:
	case <-time.After(originPatience):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	failed := map[*baseline]bool{}
	for _, o := range w.endOrigins() {
		switch {
		case o.image == nil, o.tracker == nil && !o.lacking.Empty():
			failed[o.base] = true
		case o.tracker != nil && o.tracker.Touch(o.key.name, o.lacking) != nil:
			failed[o.base] = true
		default:
			if o.base.images == nil {
				o.base.images = map[objectKey]*repository.Image{}
			}
			o.base.images[o.key], o.base.partial = o.image, o.base.partial || !o.lacking.Empty()
		}
	}
	for base := range failed { // a cut is full or not for all objects of a volume
		base.images = nil
	}
	return nil
}

// endOrigins ends the search for origins, and returns what it has found.
func (w *worker) endOrigins() []foundOrigin {
	o := w.origins
	if o == nil {
		return nil
	}
	w.origins = nil
	o.cancel()
	<-o.done
	return o.all
}
