package repository

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/catalog"
	"fermata/imageio/index"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/tree"
)

// WriterConfig names the round that a Writer writes for, and its node.
type WriterConfig struct {
	Cluster string
	Epoch   uint64
	Node    string
}

// Writer stores the images of one node for one round. End it with Finish or Abort.
//
// The first error of a file operation sticks: all later calls, including Finish, fail with
// the same error.
//
// Concurrency: all methods may be called from any goroutine. Finish and Abort wait for puts
// that are running; later puts fail with ErrClosed.
type Writer struct {
	r       *Repository
	round   manifest.Round
	node    string
	encoder *pack.Encoder
	pending *pendingSet

	referred []referredFile // see Refer

	// Only Begin and Finish change these.
	safe     map[pack.ID]bool // old packs that Begin has protected; nil without Begin
	doubtful map[uint32]bool  // ordinals of packs in the index that Begin could not check
	claims   []string         // see catalog.NewClaim
	needed   []pack.ID        // Result.Packs

	// workers holds the idle workers. A goroutine that takes one owns it until it puts the
	// worker back.
	workers chan *worker
	// closing is closed when the Writer accepts no more puts.
	closing chan struct{}

	finalising errgroup.Group // finalises full packs in the background, at most maxFinalising

	endMu sync.Mutex // serialises Finish and Abort
	ended bool       // guarded by endMu

	mu       sync.Mutex
	open     *pack.Writer         // guarded by mu; the pack being written, nil between packs
	filled   bool                 // guarded by mu; reports whether a pack has been filled
	own      map[pack.ID]uint32   // guarded by mu; ordinals of the packs that this Writer has finalised
	stored   uint64               // guarded by mu; size of the packs in own
	unique   uint64               // guarded by mu; uncompressed bytes of new pages
	images   []*Image             // guarded by mu; complete images, which Finish settles
	included map[Ref]tree.PackSet // guarded by mu; results of Include
	settled  map[Ref]*Image       // guarded by mu; the same after Finish
	err      error                // guarded by mu; the error that sticks
}

// maxFinalising is how many packs may wait for the disk while the next one is filled: one to
// keep the disk busy, and one to absorb a slow sync.
const maxFinalising = 2

// Result describes the packs that hold the images of a Writer.
type Result struct {
	// Packs lists, sorted, all packs that hold objects put through this Writer, old and new.
	// The manifest must name them.
	Packs []string
	// StoredBytes is the size of the new packs.
	StoredBytes uint64
	// NewUniqueBytes is the uncompressed size of the pages that were stored for the first
	// time.
	NewUniqueBytes uint64
	// NewPacks is the number of new packs in Packs.
	NewPacks int
	// Witnesses are a few of Packs, after Begin. If the coordinator finds these, it sees the same repository as the
	// Writer, which has protected all; see CommitChecking.
	Witnesses []string
}

// NewWriter returns a Writer for a round. The Writer does not store pages again that the
// deduplication index knows, so call Refresh first, or use Begin.
func (r *Repository) NewWriter(cfg WriterConfig) (*Writer, error) {
	if err := errors.Join(manifest.ValidCluster(cfg.Cluster), manifest.ValidName(cfg.Node)); err != nil {
		return nil, fmt.Errorf("new writer: %w", err)
	}
	encoder, err := r.NewEncoder()
	if err != nil {
		return nil, fmt.Errorf("new writer: %w", err)
	}
	w := &Writer{
		r: r, round: manifest.Round{Cluster: cfg.Cluster, Epoch: cfg.Epoch}, node: cfg.Node,
		encoder: encoder, pending: &pendingSet{},
		workers: make(chan *worker, r.cfg.Workers),
		closing: make(chan struct{}),
		own:     map[pack.ID]uint32{},

		included: map[Ref]tree.PackSet{},
	}
	w.finalising.SetLimit(maxFinalising)
	for range r.cfg.Workers {
		w.workers <- newWorker(r.cfg.RunBytes)
	}
	return w, nil
}

// NewCopier returns a Writer for a round that no coordinator drives. It calls Refresh. It claims the
// round before its first pack exists, so that nobody mistakes it for the round of a coordinator that
// has died.
func (r *Repository) NewCopier(ctx context.Context, e manifest.Round) (*Writer, error) {
	if err := r.Refresh(ctx); err != nil {
		return nil, err
	}
	return r.newCopier(e)
}

// NewSelfContainedCopier is like NewCopier, but its Writer relies on no pack of another round.
func (r *Repository) NewSelfContainedCopier(e manifest.Round) (*Writer, error) {
	apart := *r
	apart.index, apart.room, apart.references = index.New(), newIndexRoom(0), &referencePacks{}
	return apart.newCopier(e)
}

func (r *Repository) newCopier(e manifest.Round) (*Writer, error) {
	w, err := r.NewWriter(WriterConfig{Cluster: e.Cluster, Epoch: e.Epoch, Node: catalog.Copier})
	if err != nil {
		return nil, err
	}
	if err := r.Claim(e, catalog.Copier, []string{}); err != nil {
		return nil, errors.Join(err, w.Abort())
	}
	return w, nil
}

// Finish makes everything durable that was put. Only then may the manifest name the packs in
// Result: no sweep removes them before the epoch has an outcome. The images can now be a
// Base.
//
// On error: the Writer is aborted. ErrPackMissing says that a sweep has removed an old pack
// before Finish could claim it.
func (w *Writer) Finish(ctx context.Context) (Result, error) {
	w.endMu.Lock()
	defer w.endMu.Unlock()
	if w.ended {
		return Result{}, errors.Join(ErrClosed, w.firstErr())
	}
	w.ended = true
	res, err := w.finish(ctx)
	if err != nil {
		_ = w.finalising.Wait() // nothing is written after Finish has returned
		return Result{}, fmt.Errorf("finish %s on %s: %w", w.round, w.node, errors.Join(err, w.discardOpen()))
	}
	return res, nil
}

func (w *Writer) finish(ctx context.Context) (Result, error) {
	workers := w.stopPuts()
	used := map[uint32]struct{}{}
	for _, wk := range workers {
		for _, b := range []*runBuilder{&wk.pages, &wk.nodes} {
			if err := w.store(wk, b); err != nil {
				return Result{}, err
			}
		}
		for ordinal := range wk.used {
			used[ordinal] = struct{}{}
		}
	}
	if err := ctx.Err(); err != nil {
		return Result{}, err
	}
	if err := w.storeReferences(); err != nil {
		return Result{}, err
	}
	w.mu.Lock()
	last := w.open
	w.open = nil
	w.mu.Unlock()
	if last != nil {
		w.finalise(last)
	}
	_ = w.finalising.Wait()
	if err := w.firstErr(); err != nil {
		return Result{}, err
	}
	return w.result(ctx, used)
}

// result claims the old packs among used and returns the Result.
func (w *Writer) result(ctx context.Context, used map[uint32]struct{}) (Result, error) {
	w.mu.Lock()
	res := Result{StoredBytes: w.stored, NewUniqueBytes: w.unique, NewPacks: len(w.own)}
	fresh, relied := slices.Collect(maps.Keys(w.own)), map[pack.ID]bool{}
	for ordinal := range used {
		id := w.r.index.PackID(ordinal) // a pack that was forgotten and learnt again has two ordinals
		if _, own := w.own[id]; !own {
			relied[id] = true
		}
	}
	w.mu.Unlock()
	old := idsOf(relied)
	w.needed = slices.Concat(fresh, old)
	exposed := old
	if w.safe != nil { // the commit will not look for the new ones, which a repair may have replaced
		exposed, res.Witnesses = w.needed, witnessesOf(fresh, old)
	}
	if err := w.protect(ctx, exposed); err != nil {
		return Result{}, err
	}
	if w.stock(old...); len(w.needed) > 0 {
		res.Packs = namesOf(w.needed)
	}
	w.settleImages()
	return res, nil
}

// lookUp finds an object on which the round may rely.
func (w *Writer) lookUp(id object.ID) (index.Location, bool) {
	loc, known := w.r.index.Lookup(id)
	return loc, known && !w.doubtful[loc.Pack]
}

// stock lets the next round of the same guests build on packs, even if this one is aborted.
func (w *Writer) stock(ids ...pack.ID) {
	if !w.r.transient && w.node != catalog.Copier {
		w.r.room.stocks.add(w.holder(), false, ids...)
	}
}

// keep adds a complete image to those that Finish settles.
func (w *Writer) keep(img *Image) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.images = append(w.images, img)
}

// settleImages completes the images with the packs that hold their objects.
func (w *Writer) settleImages() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.settled = map[Ref]*Image{}
	for _, img := range w.images {
		img.settle(w.own)
		w.settled[img.Ref] = img
	}
	w.images = nil
}

// Abort ends the Writer and removes its temporary files. Finalised packs stay until the epoch
// has an outcome and a sweep removes them. After Finish or another Abort, it does nothing.
//
// Abort waits for puts that are running; cancel their contexts first.
func (w *Writer) Abort() error {
	w.endMu.Lock()
	defer w.endMu.Unlock()
	if w.ended {
		return nil
	}
	w.ended = true
	_ = w.fail(ErrClosed) // makes running puts end soon
	w.stopPuts()
	_ = w.finalising.Wait()
	if err := w.discardOpen(); err != nil {
		return fmt.Errorf("abort writer of %s on %s: %w", w.round, w.node, err)
	}
	return nil
}

// stopPuts refuses new puts, waits for those that are running, and returns all workers.
func (w *Writer) stopPuts() []*worker {
	close(w.closing)
	workers := make([]*worker, 0, cap(w.workers))
	for range cap(w.workers) {
		wk := <-w.workers
		if wk.read != nil {
			wk.read.Release()
			wk.read = nil
		}
		workers = append(workers, wk)
	}
	return workers
}

// discardOpen removes the pack that is being written, if any.
func (w *Writer) discardOpen() error {
	w.mu.Lock()
	open := w.open
	w.open = nil
	w.mu.Unlock()
	if open == nil {
		return nil
	}
	if err := open.Discard(); err != nil && !errors.Is(err, fs.ErrNotExist) { // a sweep may have removed it
		return err
	}
	return nil
}

// store compresses a run and appends it to the open pack.
func (w *Writer) store(wk *worker, b *runBuilder) error {
	if len(b.Objects) == 0 {
		return nil
	}
	if err := w.firstErr(); err != nil {
		return err
	}
	enc, err := w.encoder.Encode(wk.compressed, b.raw())
	if err != nil {
		return w.fail(err)
	}
	fill, full, err := w.reserve(enc, b)
	if err == nil {
		fill()
	}
	b.reset()
	if full != nil {
		w.finalising.Go(func() error {
			w.finalise(full)
			return nil // the error sticks to w
		})
	}
	return err
}

// reserve gives a run its place in the open pack. Unless it fails, the caller must call fill, which copies the run
// there without the lock. If the pack is full, reserve begins another one, and returns the full pack, which the caller
// must finalise.
func (w *Writer) reserve(enc pack.Encoded, b *runBuilder) (fill func(), full *pack.Writer, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return nil, nil, w.err
	}
	if w.open != nil && (w.open.Size() >= int64(w.r.cfg.PackBytes) || !w.open.HasRoom(len(b.Objects))) {
		full, w.open, w.filled = w.open, nil, true
	}
	if w.open == nil {
		if w.open, err = w.create(); err != nil {
			return nil, full, w.failLocked(err)
		}
	}
	if fill, err = w.open.Reserve(enc, b.Objects); err != nil {
		return nil, full, w.failLocked(err)
	}
	b.run.pack = w.open.ID()
	for i := range b.Objects {
		if b.Objects[i].Kind == object.KindPage {
			w.unique += object.PageBytes
		}
	}
	return fill, full, nil
}

// create begins a pack. Callers hold mu.
func (w *Writer) create() (*pack.Writer, error) {
	if w.r.transient {
		return w.r.Packs.CreateTransient(w.round, w.node)
	}
	room := int64(0)
	if w.r.cfg.Preallocate && w.filled { // after a full pack, another one is likely to fill up
		room = int64(w.r.cfg.PackBytes)
	}
	return w.r.Packs.Create(w.round, w.node, room)
}

// finalise makes a pack durable and adds it to the index. Its error sticks to the Writer.
func (w *Writer) finalise(p *pack.Writer) {
	objects := p.Objects()
	size, err := p.Finalise()
	if err != nil {
		_ = w.fail(err)
		_ = p.Discard() // the first error is the one that matters
		return
	}
	w.growIndex(len(objects))
	w.stock(p.ID())
	ordinal := w.r.index.Add(p.ID(), objects)
	w.pending.remove(objects)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.own[p.ID()] = ordinal
	w.stored += uint64(size)
}

// growIndex makes room for as many objects as the Writer has stored, each time that their number has doubled. An index
// that a round fills would otherwise grow by quarters, and move each object five times.
func (w *Writer) growIndex(objectsInPack int) {
	w.mu.Lock()
	packs := len(w.own)
	w.mu.Unlock()
	if more := packs * objectsInPack; packs&(packs-1) == 0 && more > 0 && more > w.r.index.Len()/4 {
		w.r.index.Reserve(more)
	}
}

func (w *Writer) firstErr() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *Writer) fail(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failLocked(err)
}

// failLocked makes err stick unless an earlier error does, and returns the one that sticks.
// Callers hold w.mu.
func (w *Writer) failLocked(err error) error {
	if w.err == nil {
		w.err = err
	}
	return w.err
}
