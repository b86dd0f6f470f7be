package repository

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/vfs"
)

// Refresh updates the deduplication index: it adds packs that other nodes have finalised, and
// removes packs that are gone. The next Writer then stores only objects that the repository
// does not have. Refresh lists all packs, and reads the trailers of new ones. Rounds use Begin instead.
//
// It leaves out packs that cannot be read, packs that Verify has found damaged, and packs that
// do not fit into Config.IndexBytes. Their pages are stored again.
func (r *Repository) Refresh(ctx context.Context) error {
	known := r.index.Packs() // before listing, so that packs finalised meanwhile stay
	usable, err := r.listUsable(ctx)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	isUsable := func(id pack.ID) bool { return usable[id] }
	r.Forget(slices.DeleteFunc(known, isUsable))
	r.room.forgetDeclined(isUsable)
	objects, ids := r.index.Len(), idsOf(usable)
	slices.SortFunc(ids, func(a, b pack.ID) int { return slices.Compare(a[:], b[:]) })
	ids = slices.DeleteFunc(ids, func(id pack.ID) bool { return r.index.Has(id) || !r.room.worthReading(id, objects) })
	if err := r.learn(ctx, ids); err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	return nil
}

// listUsable returns all packs on which rounds may rely.
func (r *Repository) listUsable(ctx context.Context) (map[pack.ID]bool, error) {
	files, err := r.Packs.List(ctx)
	usable := map[pack.ID]bool{}
	for _, f := range files {
		if f.State == packstore.Final {
			usable[f.ID] = true
		}
	}
	for _, f := range files {
		if f.State == packstore.Damaged {
			delete(usable, f.ID)
		}
	}
	if err != nil || r.cfg.MaxPackAge == 0 {
		return usable, err
	}
	young, _, err := r.sift(ctx, idsOf(usable))
	clear(usable)
	for _, id := range young {
		usable[id] = true
	}
	return usable, err
}

// RefreshFor is like Refresh before a round of a cluster, but lists no packs. It adds those of the cluster's newest
// checkpoint and the named ones, in place of others if necessary. So its work grows with the cluster; that of Begin
// does not.
func (r *Repository) RefreshFor(ctx context.Context, e manifest.Round, packs ...string) error {
	m, err := r.Previous(e)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	if m != nil {
		packs = slices.Concat(packs, m.Packs)
	}
	if _, _, err := r.sift(ctx, r.index.Packs()); err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	return r.Load(ctx, packs)
}

// Load adds packs to the index, or those that they have moved to, in place of others if necessary. It leaves out the
// same packs as Refresh.
func (r *Repository) Load(ctx context.Context, packs []string) error {
	ids, err := stableIDs(packs)
	if err != nil {
		return fmt.Errorf("load packs: %w", err)
	}
	wanted := setOf(ids)
	known := slices.DeleteFunc(slices.Clone(ids), func(id pack.ID) bool { return !r.index.Has(id) })
	usable, absent, err := r.sift(ctx, slices.DeleteFunc(ids, r.index.Has))
	var successors []pack.ID
	if err == nil {
		successors, err = r.successors(ctx, absent, wanted)
	}
	if err == nil {
		err = r.learnOwn(ctx, slices.Concat(known, usable, successors))
	}
	if err != nil {
		return fmt.Errorf("load packs: %w", err)
	}
	return nil
}

// sift returns those of some packs on which rounds may rely, and those that lack their final names. It takes all but the
// first out of the index.
func (r *Repository) sift(ctx context.Context, ids []pack.ID) (usable, absent []pack.ID, _ error) {
	found, err := r.Packs.Inspect(ctx, ids)
	if err != nil {
		return nil, nil, err
	}
	// Guests are read in full when a pack of theirs is left out. So those that would soon follow go with it.
	age := r.cfg.MaxPackAge
	if slices.ContainsFunc(found, func(c packstore.Condition) bool { return isOlder(c, age) }) {
		age /= 2
	}
	var unfit []pack.ID
	for i, id := range ids {
		switch c := found[i]; {
		case c.Absent:
			absent = append(absent, id)
		case !c.Usable || isOlder(c, age):
			unfit = append(unfit, id)
		default:
			usable = append(usable, id)
		}
	}
	r.room.stocks.remove(unfit)
	r.index.Drop(append(unfit, absent...))
	return usable, absent, nil
}

// isOlder reports whether a pack was written more than an age ago. 0 is no limit.
func isOlder(c packstore.Condition, age time.Duration) bool {
	return age > 0 && !c.Written.IsZero() && time.Since(c.Written) > age
}

// successors returns the usable packs to which absent ones have moved. It looks only for those that a checkpoint has
// named. Of the absent ones, the stocks keep those that are condemned, because they may come back.
func (r *Repository) successors(ctx context.Context, absent []pack.ID, named map[pack.ID]bool) ([]pack.ID, error) {
	now, err := r.Packs.Successors(ctx, slices.DeleteFunc(slices.Clone(absent), func(id pack.ID) bool { return !named[id] }))
	if err != nil {
		return nil, err
	}
	r.room.stocks.follow(absent, now)
	moved := map[pack.ID]bool{}
	for id, to := range now {
		if to != id {
			moved[to] = true
		}
	}
	usable, _, err := r.sift(ctx, idsOf(moved))
	return usable, err
}

// learnOwn adds the usable packs that a round is likely to need. If they do not fit, spare ones make room.
func (r *Repository) learnOwn(ctx context.Context, ids []pack.ID) error {
	lacking := func() []pack.ID { return slices.DeleteFunc(slices.Clone(ids), r.index.Has) }
	if err := r.learn(ctx, lacking()); err != nil || !r.room.anyDeclined(lacking()) {
		return err
	}
	spares := setOf(r.spares())
	for _, id := range ids {
		delete(spares, id)
	}
	if len(spares) == 0 {
		return nil
	}
	r.index.Drop(idsOf(spares))
	return r.learn(ctx, lacking())
}

// learn adds packs to the index, as far as they can be read. It reads no further trailer once a pack does not fit, or
// the file system is gone or does not answer.
func (r *Repository) learn(ctx context.Context, ids []pack.ID) error {
	if r.room.limit == 0 { // otherwise they may not fit
		objects, err := r.Packs.AboutObjects(ctx, ids)
		if err != nil {
			return err
		}
		r.index.Reserve(objects)
	}
	var tooMany atomic.Int64       // objects of a pack that did not fit
	done := make([]bool, len(ids)) // each goroutine writes its own
	err := r.Packs.Trailers(ctx, ids, func(i int, id pack.ID, t *pack.Trailer, err error) error {
		done[i] = true
		switch {
		case errors.Is(err, ErrAway), errors.Is(err, vfs.ErrNoAnswer):
			return err
		case err != nil || id != ids[i]: // it has just moved, to a pack that nobody has inspected
		case t.Reference != nil:
			r.index.Add(id, nil)
			r.references.add(id, t.Reference)
		case !r.room.learn(r.index, id, t.Objects):
			tooMany.Store(int64(len(t.Objects)))
			return errIndexFull
		}
		return nil
	})
	if !errors.Is(err, errIndexFull) {
		return err
	}
	for i, id := range ids {
		if !done[i] {
			r.room.decline(id, int(tooMany.Load()))
		}
	}
	return nil
}

// errIndexFull ends the reading of trailers.
var errIndexFull = errors.New("the index is full")

// Learn lets later Writers rely on a pack that a compaction has written.
func (r *Repository) Learn(id pack.ID, objects []pack.Object) { r.index.Add(id, objects) }

// Forget keeps later Writers from relying on packs that are damaged or gone. Each call walks
// the whole index, so pass all packs at once.
func (r *Repository) Forget(ids []pack.ID) {
	r.room.stocks.remove(ids)
	r.index.Remove(ids)
}
