package compact

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
)

// Report is what a Compaction did.
type Report struct {
	Compacted    int    // packs replaced
	Busy         int    // packs left as they are, because a round has begun to rely on them
	FreedBytes   uint64 // of replaced packs
	WrittenBytes uint64 // of new packs
}

// Compaction replaces packs, a few at a time.
//
// Concurrency: one goroutine at a time.
type Compaction struct {
	Report Report

	r          *repository.Repository
	withdrawal *packstore.Withdrawal
	view       *catalog.View
	encoder    *pack.Encoder
}

// New begins a compaction. view must be a look at the catalog that was taken before the
// packs to replace were chosen.
func New(r *repository.Repository, view *catalog.View) (*Compaction, error) {
	withdrawal, err := r.Packs.Withdraw()
	if err != nil {
		return nil, err
	}
	encoder, err := r.NewEncoder()
	if err != nil {
		return nil, err
	}
	return &Compaction{r: r, withdrawal: withdrawal, view: view, encoder: encoder}, nil
}

// Pack is a new pack that is whole and durable.
type Pack struct {
	id      pack.ID
	objects []pack.Object
	size    int64
}

// Replace replaces packs by one new pack, which write makes from the live objects of the
// packs taken. It leaves out packs that a round has begun to rely on.
//
// On error: it gives the packs back, as far as possible.
func (c *Compaction) Replace(ctx context.Context, packs []pack.ID, write func(taken []pack.ID) (Pack, error)) error {
	taken, err := c.Take(ctx, packs)
	if err != nil {
		return err
	}
	return c.Rewrite(taken, write)
}

// Take is the first half of Replace: it condemns packs, and returns those on which no round relies.
// One call can serve several of Rewrite. Callers must rewrite each of the packs, or give it back.
func (c *Compaction) Take(ctx context.Context, packs []pack.ID) (taken []pack.ID, err error) {
	condemned, err := c.condemn(packs)
	if err != nil {
		return nil, errors.Join(err, c.GiveBack(condemned))
	}
	// The second look makes condemning safe, as in a sweep: it shows every round that
	// relied on a pack before that was condemned, and later rounds find the pack missing.
	now, err := c.r.Look(ctx, c.view, nil)
	if err != nil {
		return nil, errors.Join(err, c.GiveBack(condemned))
	}
	var busy []pack.ID
	for _, id := range condemned {
		if now.Claimed(id) || now.Fresh(id) {
			busy = append(busy, id)
		} else {
			taken = append(taken, id)
		}
	}
	if err := c.GiveBack(busy); err != nil {
		return nil, errors.Join(err, c.GiveBack(taken))
	}
	c.Report.Busy += len(busy)
	return taken, nil
}

// Rewrite is the second half of Replace, for packs that Take has returned.
func (c *Compaction) Rewrite(taken []pack.ID, write func(taken []pack.ID) (Pack, error)) error {
	if len(taken) == 0 {
		return nil
	}
	to, err := write(taken)
	if errors.Is(err, fs.ErrNotExist) { // a sweep has taken the packs over, or our unfinished one
		c.Report.Busy += len(taken)
		return c.GiveBack(taken)
	}
	if err != nil {
		return errors.Join(err, c.GiveBack(taken))
	}
	c.Report.WrittenBytes += uint64(to.size)
	return c.move(taken, to)
}

// condemn takes packs out of use, so that no further round can rely on them. It returns
// those that no other process has taken first.
func (c *Compaction) condemn(packs []pack.ID) (got []pack.ID, err error) {
	for _, id := range packs {
		taken, err := c.withdrawal.CondemnFinal(id)
		if err != nil {
			return got, err
		}
		if !taken {
			c.Report.Busy++ // a sweep or another compaction has it
			continue
		}
		got = append(got, id)
	}
	return got, c.withdrawal.Sync()
}

// GiveBack undoes Take.
func (c *Compaction) GiveBack(packs []pack.ID) error {
	var errs []error
	for _, id := range packs {
		_, err := c.withdrawal.GiveBack(id)
		errs = append(errs, err)
	}
	return errors.Join(append(errs, c.withdrawal.Sync())...)
}

// move redirects readers from packs to the new one by renaming the packs. It removes their
// old bytes only when the new names are durable and the new pack is still there.
func (c *Compaction) move(packs []pack.ID, to Pack) error {
	var moved []pack.ID
	var errs []error
	for _, id := range packs {
		ok, err := c.withdrawal.Move(id, to.id)
		switch {
		case err != nil:
			errs = append(errs, err)
		case !ok:
			c.Report.Busy++ // a sweep has taken it over
		default:
			moved = append(moved, id)
		}
	}
	if err := c.withdrawal.Sync(); err != nil {
		return errors.Join(append(errs, err)...)
	}
	var gone []pack.ID
	for _, id := range moved {
		freed, err := c.r.Packs.SettleMove(id, to.id)
		switch {
		case err != nil:
			errs = append(errs, err)
		case freed == 0:
			c.Report.Busy++
		default:
			c.Report.Compacted++
			c.Report.FreedBytes += uint64(freed)
			gone = append(gone, id)
		}
	}
	c.r.Forget(gone)
	if len(gone) > 0 {
		c.r.Learn(to.id, to.objects)
	}
	return errors.Join(errs...)
}

// Restore redirects readers from a pack that is gone to the one that write makes. It returns
// false if a sweep has removed the new pack meanwhile.
func (c *Compaction) Restore(gone pack.ID, write func() (Pack, error)) (bool, error) {
	to, err := write()
	if err != nil {
		return false, err
	}
	ok, err := c.r.Packs.Replace(gone, to.id)
	if ok {
		c.r.Learn(to.id, to.objects)
	}
	return ok, err
}

// Node replaces the node's name in the headers of packs that a compaction writes.
const Node = "compaction"

// Write makes a pack from the objects that fill adds. round must have an outcome, so that a
// sweep removes the pack if no reader is redirected to it.
func (c *Compaction) Write(round manifest.Round, fill func(*Output) error) (Pack, error) {
	w, err := c.r.Packs.Create(round, Node, 0)
	if err != nil {
		return Pack{}, err
	}
	target := c.r.Config().RunBytes
	out := &Output{
		w: w, encoder: c.encoder, written: map[object.ID]bool{}, compressed: make([]byte, pack.MaxStoredLen(target)),
		pages: pack.Builder{Target: target}, nodes: pack.Builder{Target: target},
	}
	err = fill(out)
	for _, b := range []*pack.Builder{&out.pages, &out.nodes} {
		if err == nil {
			err = out.flush(b)
		}
	}
	if err != nil {
		return Pack{}, errors.Join(err, w.Discard())
	}
	objects := slices.Clone(w.Objects())
	size, err := w.Finalise()
	if err != nil {
		return Pack{}, errors.Join(err, w.Discard())
	}
	return Pack{id: w.ID(), objects: objects, size: size}, nil
}

// Output collects objects in the runs of a new pack.
type Output struct {
	w          *pack.Writer
	encoder    *pack.Encoder
	pages      pack.Builder
	nodes      pack.Builder // in runs of their own, because a restart reads them first
	compressed []byte
	written    map[object.ID]bool
}

// Has reports whether an object was added.
func (p *Output) Has(id object.ID) bool { return p.written[id] }

// Add adds an object. The caller has verified that id is the hash of data.
func (p *Output) Add(kind object.Kind, id object.ID, data []byte) error {
	b := &p.nodes
	if kind == object.KindPage {
		b = &p.pages
	}
	if b.IsFull(len(data)) {
		if err := p.flush(b); err != nil {
			return err
		}
	}
	b.Add(id, kind, data)
	p.written[id] = true
	return nil
}

func (p *Output) flush(b *pack.Builder) error {
	if len(b.Objects) == 0 {
		return nil
	}
	enc, err := p.encoder.Encode(p.compressed, b.Raw)
	if err == nil {
		err = p.w.Append(enc, b.Objects)
	}
	b.Reset()
	return err
}
