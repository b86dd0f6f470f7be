package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/tree"
)

// Begin returns a Writer for a round of some guests, and brings the index up to date for them. It needs no Refresh, and
// its work does not depend on the rest of the repository.
//
// It claims the packs that the guests build on, and then checks them, as Finish does for any others (R3). So one look at
// each pack serves both to leave out those that are gone, and to protect the rest.
//
// On error: the round may have a claim, so abort it.
func (r *Repository) Begin(ctx context.Context, cfg WriterConfig) (*Writer, error) {
	w, err := r.NewWriter(cfg)
	if err != nil {
		return nil, err
	}
	if err := w.begin(ctx); err != nil {
		return nil, fmt.Errorf("begin %s on %s: %w", w.round, w.node, errors.Join(err, w.Abort()))
	}
	return w, nil
}

func (w *Writer) begin(ctx context.Context) error {
	r := w.r
	if err := r.CheckPresent(); err != nil {
		return err
	}
	if err := r.Packs.Reach(); err != nil {
		return err
	}
	var own stock
	r.room.stocks.with(w.holder(), func(s *stock) {
		own, s.claims = *s, nil
		own.packs = maps.Clone(s.packs)
	})
	r.DropClaims(own.claims)
	r.trimSpares()
	r.room.forgetDeclined(r.room.stocks.has)
	ids := slices.DeleteFunc(idsOf(own.packs), func(id pack.ID) bool {
		return !r.index.Has(id) && !r.room.worthReading(id, r.index.Len())
	})
	if err := w.claim(ids); err != nil {
		return err
	}
	usable, absent, err := r.sift(ctx, ids)
	if err != nil {
		return err
	}
	for _, id := range usable {
		w.safe[id] = true
	}
	r.checkOthers(ctx, w.safe)
	successors, err := r.successors(ctx, absent, own.packs)
	if err != nil {
		return err
	}
	r.room.stocks.add(w.holder(), true, successors...)
	if err := r.learnOwn(ctx, append(usable, successors...)); err != nil {
		return err
	}
	if own.stored {
		r.drawSample(ctx, w.holder(), own)
	}
	return ctx.Err()
}

// ExpectPrevious is Expect for guests that a process has taken over from another, with the packs that they had in the
// newest checkpoint before a round.
func (r *Repository) ExpectPrevious(e manifest.Round, node string) error {
	m, err := r.Previous(e)
	if m == nil {
		return err
	}
	var guides []string
	for _, g := range m.Guests {
		if g.Node == node {
			guides = append(guides, GuidesOf(g)...)
		}
	}
	return r.Expect(Holder{e.Cluster, node}, tree.ListOf(m.Packs).Holding(guides))
}

// GuidesOf returns the guides of all images of a guest, for tree.PackList.
func GuidesOf(g manifest.Guest) (guides []string) {
	for _, o := range g.Objects {
		guides = append(guides, o.GuideHere())
	}
	return guides
}
