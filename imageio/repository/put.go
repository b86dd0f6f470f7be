package repository

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/basefile"
	"fermata/imageio/extent"
	"fermata/imageio/object"
)

// PutOptions modify PutImage.
type PutOptions struct {
	// Base is an earlier generation of the image, with the same size. PutImage takes the
	// leaves from it that a Tracked source reports as unchanged, without reading or hashing
	// them. For a source that is not Tracked, only the fingerprints of Base are of use.
	//
	// Base comes from BaseOf, or from a Writer that has finished, on the same Repository. Its round need not have
	// been committed. If the index has forgotten a pack that Base needs, PutImage fails with
	// ErrBaseGone; so call Refresh first, as for NewWriter. If such a pack disappears later,
	// Finish fails with ErrPackMissing, and the next round must do without this Base.
	Base *Image
	// Partial takes the place of Base. PutImage reads the leaves that it lacks, so the source's Data must cover them.
	Partial *Partial
	// Patch also takes the unchanged pages of a changed leaf from Base, so that only changed pages
	// are read. It costs reading that leaf from the repository, which pays if the source is a disk.
	// On a tier it reads nothing, and applies to leaves that were put there recently with Patch.
	// It has no effect with Fingerprint.
	Patch bool
	// Fingerprint computes a fingerprint of each leaf: a fast hash, not cryptographic, with a
	// secret of this process. If a leaf must be read and its fingerprint equals that in Base,
	// PutImage takes the leaf from Base without hashing its pages. It mistakes a changed leaf
	// for an unchanged one with a probability of 2^-64. Fingerprints take a tenth of the time
	// that hashing pages takes.
	Fingerprint bool
	// Ahead has further leaves with fingerprints, of an image of the same size. Optional.
	Ahead *Ahead
	// Audit also reads and hashes the leaves that are taken from Base. If one differs, the
	// source has missed a change, and PutImage fails with ErrDiverged and the leaf's offset.
	Audit bool
	// Refer stores no pages that the files of Writer.Refer contain. Readers then need those files,
	// also for an image that has this one as its Base.
	Refer bool
	// Prefer names files that readers need anyway. Refer uses others only for pages that these lack.
	Prefer []basefile.File
	// Hashed is called with each leaf that is not taken from Base, and with its pages, which are
	// valid until it returns. Several goroutines call it at a time.
	Hashed func(leaf object.ID, pages []object.ID)
	// Progress is called with the number of bytes that are done, zeros included. Calls are
	// never concurrent, and doneBytes never decreases. The last call has the size.
	Progress func(doneBytes int64)
	// Background is called with the work on each leaf that is read, which takes some
	// milliseconds of processor time. It must call work exactly once and return its error. It
	// may lower the priority of the calling thread meanwhile. Several goroutines call it at a
	// time. Nil: work has the usual priority.
	Background func(work func() error) error
}

// ImageStats are the statistics of one PutImage.
type ImageStats struct {
	RawBytes     int64 // size of the image
	NonZeroBytes int64 // of pages that are not all zeros, whether read or taken from Base
	NewBytes     int64 // of pages that this call was the first to store
	ChangedBytes int64 // read from the source because Base did not have them
	AuditedBytes int64 // read from the source although Base had them
	SameBytes    int64 // read from the source, but equal to Base by their fingerprints
	AheadBytes   int64 // the part of SameBytes that equals Ahead instead
}

// PutImage stores an image. Equal bytes give equal refs, whatever the options are, provided
// that the source reports its changes correctly. The image is durable after Finish.
//
// Pages of zeros take no space, and pages that the repository or this Writer has already are
// not stored again. Several goroutines read src at a time, each part at most once. Reads may
// block. If ctx ends, PutImage waits for the reads that have begun, and then returns.
//
// On error: the Writer can still be used, unless the error is one that sticks. Errors of src
// never stick; PutImage wraps them.
func (w *Writer) PutImage(ctx context.Context, src Source, opt PutOptions) (*Image, error) {
	size := src.Size()
	if size < 0 || size > object.MaxImageBytes {
		return nil, fmt.Errorf("put image: %d bytes, limit %d", size, object.MaxImageBytes)
	}
	p := &put{w: w, src: src, size: size, data: src.Data(), opt: opt, image: &Image{
		r: w.r, branches: make([][]leaf, object.BranchCount(size)),
	}}
	p.referred = w.referredBy(opt)
	p.lender, _ = src.(Lender) // optional: reading is only slower
	if p.tracked, _ = src.(Tracked); p.tracked != nil {
		p.changed = p.tracked.Changed()
	}
	if err := p.putLeaves(ctx); err != nil {
		return nil, fmt.Errorf("put image: %w", err)
	}
	if err := p.complete(ctx); err != nil {
		return nil, fmt.Errorf("put image: %w", err)
	}
	return p.image, nil
}

// PutBytes stores a small image that is in memory: a device state, the frames
// of a channel.
func (w *Writer) PutBytes(ctx context.Context, data []byte) (Ref, error) {
	img, err := w.PutImage(ctx, lentBytes(data), PutOptions{})
	if err != nil {
		return Ref{}, err
	}
	return img.Ref, nil
}

// Has reports whether the repository has an object. If so, the round relies on it from then
// on, and Finish claims its pack.
func (w *Writer) Has(ctx context.Context, id object.ID) (bool, error) {
	loc, known := w.lookUp(id)
	if !known {
		return false, nil
	}
	wk, err := w.worker(ctx)
	if err != nil {
		return false, err
	}
	wk.use(loc.Pack)
	w.workers <- wk
	return true, nil
}

// PutObject stores an object of an image that is copied from elsewhere. The caller has
// verified that id is the hash of data.
func (w *Writer) PutObject(ctx context.Context, kind object.Kind, id object.ID, data []byte) error {
	wk, err := w.worker(ctx)
	if err != nil {
		return err
	}
	defer func() { w.workers <- wk }()
	wk.holders.reset()
	return w.put(wk, kind, id, data)
}

// put is one call of PutImage.
type put struct {
	w       *Writer
	src     Source
	lender  Lender  // src, or nil if it cannot lend
	tracked Tracked // src, or nil if it does not track changes
	size    int64
	data    extent.Set
	changed extent.Set // ignored if tracked is nil
	opt     PutOptions

	referred []referredFile // in the order of preference

	// image belongs to this put until PutImage returns it. The worker of a leaf sets the leaf;
	// open is guarded by mu.
	image *Image
	// inherited holds the ordinals of the packs of leaves that were taken from Base. Only the
	// goroutine that called PutImage uses it.
	inherited map[uint32]struct{}
	patches   patches

	mu    sync.Mutex
	stats ImageStats // guarded by mu
	done  int64      // guarded by mu
}

// putLeaves stores leaves and pages, several leaves in parallel.
func (p *put) putLeaves(ctx context.Context) error {
	todo, err := p.plan()
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	jobs := make(chan leafJob)
	for started := 0; todo.left > 0 && err == nil; {
		var job leafJob
		if job.wk, err = p.w.worker(ctx); err != nil {
			break
		}
		job.leaf = todo.take(p.urgentLeaf()) // ask only now, because waiting for a worker takes time
		job.old = p.oldPages(ctx, job.leaf)
		if started < cap(p.w.workers) {
			started++
			g.Go(func() error { return p.work(job, jobs) })
			continue
		}
		select {
		case jobs <- job:
		case <-ctx.Done():
			p.w.workers <- job.wk
			err = context.Cause(ctx)
		}
	}
	close(jobs)
	return orFirst(g.Wait(), err)
}

// leafJob is a leaf to read, with the worker for that and the result of oldPages.
type leafJob struct {
	wk   *worker
	leaf int
	old  []object.ID
}

// work does a job and further ones, until one fails. A goroutine for each would have to grow its stack each time.
func (p *put) work(job leafJob, further <-chan leafJob) (err error) {
	read := func() error { return p.readLeaf(job.wk, job.leaf, job.old) }
	for more := true; more; job, more = <-further {
		if p.opt.Background != nil {
			err = p.opt.Background(read)
		} else {
			err = read()
		}
		if p.w.workers <- job.wk; err != nil {
			return err
		}
	}
	return nil
}

// orFirst returns first, the error that has cancelled the others, or err if it is nil.
func orFirst(first, err error) error {
	if first != nil {
		return first
	}
	return err
}

// worker waits for an idle worker.
func (w *Writer) worker(ctx context.Context) (*worker, error) {
	if err := ctx.Err(); err != nil {
		return nil, context.Cause(ctx)
	}
	select {
	case <-w.closing: // check this first, because select chooses at random
		return nil, ErrClosed
	default:
	}
	select {
	case wk := <-w.workers:
		return wk, nil
	case <-w.closing:
		return nil, ErrClosed
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// part returns the part of the image that leaf i covers.
func (p *put) part(i int) extent.Extent { return leafPart(i, p.size) }

func leafPart(i int, size int64) extent.Extent {
	off := int64(i) * object.LeafBytes
	return extent.Extent{Off: off, Len: min(object.LeafBytes, size-off)}
}

// account adds leaves to the statistics and reports progress. It calls Progress with the lock
// held, which keeps the calls in order. If open has runs, it keeps a copy of them.
func (p *put) account(done int64, s ImageStats, open openLeaf) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(open.runs) > 0 {
		open.runs = slices.Clone(open.runs)
		p.image.open = append(p.image.open, open)
	}
	p.stats.NonZeroBytes += s.NonZeroBytes
	p.stats.NewBytes += s.NewBytes
	p.stats.ChangedBytes += s.ChangedBytes
	p.stats.AuditedBytes += s.AuditedBytes
	p.stats.SameBytes += s.SameBytes
	p.stats.AheadBytes += s.AheadBytes
	p.done += done
	if p.opt.Progress != nil && done > 0 {
		p.opt.Progress(p.done)
	}
}

// complete stores the branches and the root, and hands the image to the Writer. It holds a
// worker all the time, so that Finish waits for it.
func (p *put) complete(ctx context.Context) error {
	wk, err := p.w.worker(ctx)
	if err != nil {
		return err
	}
	defer func() { p.w.workers <- wk }()
	id, err := p.putTop(wk)
	if err != nil {
		return err
	}
	p.image.top = holders{slices.Clone(wk.holders.packs), slices.Clone(wk.holders.runs)}
	for ordinal := range p.inherited {
		wk.use(ordinal)
	}
	p.stats.RawBytes = p.size
	p.image.Ref, p.image.Stats = Ref{ID: id, Size: p.size}, p.stats
	p.w.keep(p.image)
	return nil
}

// putTop stores the branches and the root.
func (p *put) putTop(wk *worker) (object.ID, error) {
	wk.holders.reset()
	root := object.Root{Size: p.size, Branches: make([]object.ID, object.BranchCount(p.size))}
	for i, leaves := range p.image.branches {
		children := wk.children[:len(leaves)]
		for n := range leaves {
			children[n] = leaves[n].id
		}
		if allZero(children) {
			continue
		}
		wk.node = object.AppendNode(wk.node[:0], object.KindBranch, children)
		var err error
		if root.Branches[i], err = p.w.putNode(wk, object.KindBranch, wk.node); err != nil {
			return object.ID{}, err
		}
	}
	wk.node = object.AppendRoot(wk.node[:0], root)
	return p.w.putNode(wk, object.KindRoot, wk.node)
}

func allZero(ids []object.ID) bool {
	for i := range ids {
		if !ids[i].IsZero() {
			return false
		}
	}
	return true
}
