package pages

import (
	"context"

	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
)

// Draft is the part of one guest in a round. Its methods may be called until the round is released.
type Draft struct {
	round *Round
	name  string
	guest *Guest

	fits     map[key]fitted
	stored   map[key]*repository.Image
	instants []capture.Instant
	version  uint64 // of guest when it was given back
}

// Track returns the guest's Tracker, which the caller may use as long as the Draft. If there is none, or it has lost
// track, start must return a new one; lost then says why.
func (d *Draft) Track(ctx context.Context, start func(lost error) (Tracker, error)) (Tracker, error) {
	g := d.guest
	var lost error
	if g.tracker != nil {
		if lost = g.tracker.Renew(ctx, d.round.options.PauseBudget); lost == nil {
			return g.tracker, nil
		}
		if ctx.Err() != nil { // that says nothing about the Tracker
			return nil, lost
		}
		if err := g.setTracker(nil); err != nil {
			return nil, err
		}
	}
	t, err := start(lost)
	if err != nil {
		return nil, err
	}
	return t, g.setTracker(t)
}

// EndRelay ends a tracking that keeps others from reading the memory like a file.
func (d *Draft) EndRelay() error {
	if t := d.guest.tracker; t == nil || !t.Relayed() {
		return nil
	}
	return d.guest.setTracker(nil)
}

// unusable says why the round cannot build on a base. A cut of memory is full or not for all blocks together.
func (d *Draft) unusable(k key) Reason {
	of := func(k key) Reason {
		if d.guest.bases[k] == nil {
			return d.guest.missing
		}
		return d.fits[k].unusable
	}
	if k.tracked() {
		for _, block := range d.guest.tracker.Blocks() {
			if why := of(memoryKey(block)); why != "" {
				return why
			}
		}
	}
	return of(k)
}

func (d *Draft) plan(k key) putPlan { return planPut(d.round.options, d.round.Lean, k, d.unusable(k)) }

// Whole says why all data of an object is read.
func (d *Draft) Whole(way Way, at Object) Reason { return d.plan(key{way, at}).whole }

// Arm arms the Tracker for a cut that takes all that Put will need. It reports whether that builds on a restored image.
//
// Preconditions: Track has succeeded.
func (d *Draft) Arm(ctx context.Context) (onRestore bool, err error) {
	t := d.guest.tracker
	blocks := t.Blocks()
	full := len(blocks) == 0 || d.plan(memoryKey(blocks[0])).whole != ""
	t.SetFine(d.round.Lean)
	t.SetFinal(d.round.options.Stay > 0)
	if err := t.Arm(ctx, full); err != nil {
		return false, err
	}
	for _, block := range blocks {
		if k := memoryKey(block); d.plan(k).build {
			if err := t.Include(block, d.fits[k].partial.Lacking()); err != nil {
				return false, err
			}
			onRestore = !full && d.guest.bases[k].epoch == 0
		}
	}
	return onRestore, nil
}

// Rehearse is Put for a sample that will not be in the checkpoint.
func (d *Draft) Rehearse(
	ctx context.Context, way Way, o capture.Object, opt repository.PutOptions,
) (*repository.Image, error) {
	k := key{way, Object{o.Kind, o.Name}}
	p := d.plan(k)
	if p.build && (k.tracked() || d.guest.bases[k].origin.Ref.Size == o.Size()) { // files may have been resized
		opt.Partial, opt.Audit, opt.Patch = d.fits[k].partial, p.audit, p.patch
	}
	if opt.Fingerprint = p.fingerprint; p.ahead && d.guest.ahead != nil {
		opt.Ahead = d.guest.ahead.blocks[o.Name]
	}
	image, err := d.round.Writer.PutImage(ctx, o.Source, opt)
	return image, d.round.heed(err)
}

// Put stores an object. It adds to opt all that concerns earlier generations.
func (d *Draft) Put(
	ctx context.Context, way Way, o capture.Object, opt repository.PutOptions,
) (*repository.Image, error) {
	image, err := d.Rehearse(ctx, way, o, opt)
	if err == nil {
		d.stored[key{way, Object{o.Kind, o.Name}}] = image
	}
	return image, err
}

// Seal checks that an instant whose objects have all been put is whole. Writes count from it once it is committed.
func (d *Draft) Seal(ctx context.Context, instant capture.Instant) error {
	if err := instant.Whole(ctx); err != nil {
		return err
	}
	d.instants = append(d.instants, instant)
	return nil
}

// commit changes the bases and the instant from which writes count, both or neither.
func (d *Draft) commit(ctx context.Context) error {
	g := d.guest
	return g.with(ctx, func() error {
		if g.version != d.version { // it has been put back since
			return nil
		}
		g.version++
		for k, image := range d.stored {
			g.bases[k] = committedBase(image, d.round.epoch)
		}
		for _, instant := range d.instants {
			instant.Keep()
		}
		if g.missing = First; g.tracker != nil && !d.round.options.IsTransient() {
			g.ahead = newAhead(g.tracker)
		}
		return nil
	})
}
