package repository

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"sync/atomic"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// Refresh updates the deduplication index: it adds packs that other nodes have finalised, and
// removes packs that are gone. The next Writer then stores only objects that the repository
// does not have. Refresh reads only the trailers of new packs.
//
// It leaves out packs that cannot be read, packs that Verify has found damaged, and packs that
// do not fit into Config.IndexBytes. Their pages are stored again.
func (r *Repository) Refresh(ctx context.Context) error {
	return r.refresh(ctx, nil, refreshLimits{files: math.MaxInt, extras: math.MaxInt})
}

// RefreshFor is like Refresh before a round of a cluster, but its work does not grow with the repository. It adds
// the packs of the cluster's newest checkpoint and the named ones, in place of others if necessary. Of
// a large repository, each call lists another part.
func (r *Repository) RefreshFor(ctx context.Context, e manifest.Round, packs ...string) error {
	m, err := r.Previous(e)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	names := slices.Clone(packs)
	if m != nil {
		names = append(names, m.Packs...)
	}
	slices.Sort(names)
	own, err := packstore.ParseIDs(slices.Compact(names))
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	return r.refresh(ctx, slices.DeleteFunc(own, pack.ID.Transient), roundLimits)
}

// refreshLimits bounds the work of a refresh for packs that nobody has asked for.
type refreshLimits struct {
	files  int // to list, about
	extras int // in the index; see indexRoom.extras
}

// roundLimits suffice to list 1 TiB of full packs, and to know 256 GiB of them.
var roundLimits = refreshLimits{files: 1 << 14, extras: 1 << 12}

func (r *Repository) refresh(ctx context.Context, own []pack.ID, limits refreshLimits) error {
	known := r.index.Packs() // before listing, so that packs finalised meanwhile stay
	part, err := r.Packs.ListPart(ctx, int(r.room.nextPart.Load()), limits.files)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	r.room.nextPart.Store(int64(part.Next))
	own = slices.Clone(own)
	r.room.adopt(own)
	usable, err := r.usable(ctx, part, known)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	r.Forget(slices.DeleteFunc(known, func(id pack.ID) bool { return usable[id] }))
	r.room.forget(usable)
	if err := r.learnOwn(ctx, slices.DeleteFunc(own, r.index.Has)); err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	var fresh []pack.ID
	objects, places := r.index.Len(), limits.extras-r.room.extraCount()
	for _, f := range part.Files {
		if f.State == packstore.Final && usable[f.ID] && len(fresh) < places &&
			!r.index.Has(f.ID) && r.room.worthReading(f.ID, objects) {
			fresh = append(fresh, f.ID)
		}
	}
	if err := r.learn(ctx, fresh, true); err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	return nil
}

// usable returns the packs on which rounds may rely, among those in a part of the store and those in known.
func (r *Repository) usable(ctx context.Context, part packstore.Part, known []pack.ID) (map[pack.ID]bool, error) {
	usable := map[pack.ID]bool{}
	for _, f := range part.Files {
		if f.State == packstore.Final {
			usable[f.ID] = true
		}
	}
	for _, f := range part.Files {
		if f.State == packstore.Damaged {
			delete(usable, f.ID)
		}
	}
	rest := slices.DeleteFunc(slices.Clone(known), part.Covers)
	found, err := r.Packs.Usable(ctx, rest)
	for i, id := range rest {
		usable[id] = found[i]
	}
	return usable, err
}

// learnOwn adds the packs that a round is likely to need, or those that they have moved to. If they do not fit,
// packs that no round has used make room.
func (r *Repository) learnOwn(ctx context.Context, ids []pack.ID) error {
	usable, err := r.Packs.Usable(ctx, ids)
	if err != nil {
		return err
	}
	var own, others []pack.ID
	for i, id := range ids {
		if usable[i] {
			own = append(own, id)
		} else if to, err := r.Packs.Follow(id); err == nil && to != id && !slices.Contains(others, to) {
			others = append(others, to)
		}
	}
	if usable, err = r.Packs.Usable(ctx, others); err != nil {
		return err
	}
	for i, id := range others {
		if usable[i] {
			own = append(own, id)
		}
	}
	r.room.adopt(own)
	if err := r.learn(ctx, slices.DeleteFunc(slices.Clone(own), r.index.Has), false); err != nil {
		return err
	}
	if own = slices.DeleteFunc(own, r.index.Has); !r.room.anyDeclined(own) || r.room.extraCount() == 0 {
		return nil
	}
	r.Forget(r.room.takeExtras())
	return r.learn(ctx, own, false)
}

// learn adds packs to the index. It reads no further trailer once a pack does not fit. extra says that no round
// has asked for the packs.
func (r *Repository) learn(ctx context.Context, ids []pack.ID, extra bool) error {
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
		case errors.Is(err, ErrCorrupt), errors.Is(err, ErrNewerFormat), errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case t.Reference != nil:
			r.index.Add(id, nil)
			r.references.add(id, t.Reference)
		case !r.room.learn(r.index, id, t.Objects):
			tooMany.Store(int64(len(t.Objects)))
			return errIndexFull
		}
		if extra {
			r.room.addExtra(id)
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
func (r *Repository) Forget(ids []pack.ID) { r.index.Remove(ids) }
