package tree

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"fermata/imageio/frame"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// guided is the state of a Reader that reads trailers only when it needs them.
type guided struct {
	packs  map[prefix][]pack.ID // immutable
	whole  atomic.Bool          // all trailers were read, or have failed
	guides sync.Map             // from object.Ref to *Guide

	learning *semaphore.Weighted // weight 1; guards the fields below, and Reader.Failed until whole is set
	learnt   map[pack.ID]bool
	room     int                      // objects for which the index has been prepared
	more     func() ([]string, error) // see Widen; nil once it has succeeded
	further  []pack.ID                // its result, with Reader.Packs
}

// OpenGuided is like Open, but reads no trailer yet. Failed and FirstFailed have a meaning only after ReadTrailers.
func OpenGuided(store *packstore.Store, packs []string) (*Reader, error) {
	ids, err := packstore.ParseIDs(packs)
	if err != nil {
		return nil, err
	}
	rd := newReader(store, ids, nil)
	rd.guided = &guided{packs: map[prefix][]pack.ID{}, learning: semaphore.NewWeighted(1), learnt: map[pack.ID]bool{}}
	for _, id := range rd.Packs {
		rd.guided.packs[prefix(id[:])] = append(rd.guided.packs[prefix(id[:])], id)
	}
	return rd, nil
}

// Widen gives a Reader of OpenGuided a way to find further packs, for objects that it cannot read in its own.
//
// Preconditions: rd has read nothing.
func (rd *Reader) Widen(more func() ([]string, error)) { rd.guided.more = more }

// searched returns the packs in which the Reader looks for an object.
//
// Preconditions: ReadTrailers has succeeded, or calls it.
func (rd *Reader) searched() []pack.ID {
	if rd.guided == nil || rd.guided.further == nil {
		return rd.Packs
	}
	return rd.guided.further
}

func (g *guided) widen(own []pack.ID) error {
	if g.more == nil {
		return nil
	}
	names, err := g.more()
	if err != nil {
		return err
	}
	ids, err := packstore.ParseIDs(names)
	if err == nil {
		g.more, g.further = nil, inOrder(append(ids, own...))
	}
	return err
}

// Inherit spares a Reader of OpenGuided the trailers that an earlier one has read, if that has the same packs. Packs
// that have failed are tried again. Objects are verified as always.
//
// Preconditions: rd has read nothing, and nobody uses earlier any more.
func (rd *Reader) Inherit(earlier *Reader) {
	if rd.guided == nil || earlier.guided == nil || !slices.Equal(rd.Packs, earlier.Packs) {
		return
	}
	if earlier.copies != nil || len(earlier.moved) > 0 { // its index may know packs without their objects
		return
	}
	rd.Index, rd.runs, rd.files, rd.added = earlier.Index, earlier.runs, earlier.files, earlier.added
	rd.guided.learnt, rd.guided.room = earlier.guided.learnt, earlier.guided.room
}

// Follow makes a Reader of OpenGuided use the Guide with this text for an image. It ignores a text that it cannot
// decode, and one for other packs, as in a copy of a checkpoint.
func (rd *Reader) Follow(ref object.Ref, text string) {
	g, err := DecodeGuide(text)
	if err != nil || rd.guided == nil {
		return
	}
	for key := range g.places {
		if rd.guided.packs[key] == nil {
			return
		}
	}
	rd.guided.guides.Store(ref, g)
}

// GuideOf returns the Guide that the Reader follows for an image, or nil.
func (rd *Reader) GuideOf(ref object.Ref) *Guide {
	if rd.guided == nil {
		return nil
	}
	value, _ := rd.guided.guides.Load(ref)
	g, _ := value.(*Guide)
	return g
}

// KnowsAll reports whether the Reader has read all trailers.
func (rd *Reader) KnowsAll() bool { return rd.guided == nil || rd.guided.whole.Load() }

// learn reads the trailers of some packs of an image, or all trailers if the image has no Guide.
func (rd *Reader) learn(ctx context.Context, ref object.Ref, selected selector) error {
	if rd.KnowsAll() {
		return nil
	}
	g := rd.GuideOf(ref)
	if g == nil {
		return rd.ReadTrailers(ctx)
	}
	var ids []pack.ID
	for key, p := range g.places {
		if selected(g, p) {
			ids = append(ids, rd.guided.packs[key]...)
		}
	}
	if err := rd.guided.learning.Acquire(ctx, 1); err != nil {
		return err
	}
	defer rd.guided.learning.Release(1)
	_, err := rd.learnPacks(ctx, ids) // a pack that has failed is tried again with all others
	return err
}

// learnPacks adds packs to the index, and returns the errors of those that cannot be read.
//
// Preconditions: the caller holds learning.
func (rd *Reader) learnPacks(ctx context.Context, ids []pack.ID) (map[pack.ID]error, error) {
	g := rd.guided
	ids = slices.DeleteFunc(ids, func(id pack.ID) bool { return g.learnt[id] })
	if len(ids) == 0 {
		return nil, nil
	}
	// Growing the index pack by pack would take longer than to fill it.
	const usualObjects, firstPacks, growth = 1 << 14, 8, 4
	if have, more := rd.Index.Len(), len(ids)*usualObjects; have+more > g.room {
		g.room = max(have+more, min(max(growth*have, firstPacks*usualObjects), len(rd.Packs)*usualObjects), have*5/4)
		rd.Index.Reserve(g.room - have)
	}
	failed, err := rd.addPacks(ctx, ids)
	for _, id := range ids {
		g.learnt[id] = err == nil && failed[id] == nil
	}
	return failed, err
}

// ReadTrailers reads the trailers that a Reader of OpenGuided has not needed yet.
//
// On error: as for Open.
func (rd *Reader) ReadTrailers(ctx context.Context) error {
	g := rd.guided
	if g == nil || g.whole.Load() {
		return nil
	}
	if err := g.learning.Acquire(ctx, 1); err != nil {
		return err
	}
	defer g.learning.Release(1)
	if g.whole.Load() {
		return nil
	}
	if err := g.widen(rd.Packs); err != nil {
		return err
	}
	failed, err := rd.learnPacks(ctx, slices.Clone(rd.searched()))
	if err != nil {
		return err
	}
	rd.noteFailed(failed)
	if err := rd.usable(); err != nil {
		return err
	}
	g.whole.Store(true)
	return nil
}

// usable returns an error if no pack can be read, or if one has a newer format.
func (rd *Reader) usable() error {
	for _, id := range rd.searched() {
		if err := rd.Failed[id]; errors.Is(err, frame.ErrNewerFormat) {
			return err
		}
	}
	if len(rd.Failed) == len(rd.searched()) {
		return rd.FirstFailed
	}
	return nil
}

// find is Locate for a Reader that may not know all packs yet.
func (rd *Reader) find(ctx context.Context, id object.ID, kind object.Kind, tag int64) (Want, bool, error) {
	if !rd.KnowsAll() {
		if loc, ok := rd.Index.Lookup(id); ok {
			return Want{ID: id, Kind: kind, Tag: tag, Loc: loc}, true, nil
		}
		if err := rd.ReadTrailers(ctx); err != nil {
			return Want{}, false, err
		}
	}
	return rd.Locate(id, kind, tag)
}

// findIn is find for leaf i of an image, or for one of its pages.
func (o *Opened) findIn(ctx context.Context, i int, id object.ID, kind object.Kind, tag int64) (Want, error) {
	if loc, ok := o.rd.Index.Lookup(id); ok {
		return Want{ID: id, Kind: kind, Tag: tag, Loc: loc, cached: true}, nil
	}
	if err := o.rd.learn(ctx, o.ref, packsOfLeaf(i)); err != nil {
		return Want{}, err
	}
	w, _, err := o.rd.find(ctx, id, kind, tag)
	w.cached = true
	return w, err
}
