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
// It claims the packs that the guests build on, and then checks them, as Finish does for any others (R3). So one look
// at each pack serves both to leave out those that are gone, and to protect the rest.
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
	var err error
	if w.safe, w.doubtful, err = r.update(ctx, own.packs, w.claim); err != nil {
		return err
	}
	if own.stored {
		r.drawSample(ctx, w.holder(), own)
	}
	return ctx.Err()
}

// Update brings the index up to date for some guests as Begin does, but claims nothing. It suits a round that lasts
// long, and may fail.
func (r *Repository) Update(ctx context.Context, h Holder) error {
	var own map[pack.ID]bool
	r.room.stocks.with(h, func(s *stock) { own = maps.Clone(s.packs) })
	_, _, err := r.update(ctx, own, func([]pack.ID) error { return nil })
	return err
}

// update checks the index, and adds the packs of a stock to it. It returns those that were usable after they had been
// passed to first, and the result of checkOthers.
func (r *Repository) update(
	ctx context.Context, own map[pack.ID]bool, first func([]pack.ID) error,
) (checked map[pack.ID]bool, doubtful map[uint32]bool, _ error) {
	r.trimSpares()
	r.room.forgetDeclined(r.room.stocks.has)
	objects := r.index.Len()
	ids := slices.DeleteFunc(idsOf(own), func(id pack.ID) bool {
		return !r.index.Has(id) && !r.room.worthReading(id, objects)
	})
	if err := first(ids); err != nil {
		return nil, nil, err
	}
	usable, absent, err := r.sift(ctx, ids)
	if err != nil {
		return nil, nil, err
	}
	checked = setOf(usable)
	doubtful = r.checkOthers(ctx, checked)
	successors, err := r.successors(ctx, absent, own)
	if err != nil {
		return nil, nil, err
	}
	return checked, doubtful, r.learnOwn(ctx, append(usable, successors...))
}

// PacksOfGuests returns the packs of a checkpoint that hold some of its guests, as far as their guides tell.
func PacksOfGuests(m *manifest.Manifest, names []string) []string {
	var guides []string
	for _, g := range m.Guests {
		if slices.Contains(names, g.Name) {
			guides = append(guides, GuidesOf(g)...)
		}
	}
	return tree.ListOf(m.Packs).Holding(guides)
}

// GuidesOf returns the guides of all images of a guest, for tree.PackList.
func GuidesOf(g manifest.Guest) (guides []string) {
	for _, o := range g.Objects {
		guides = append(guides, o.GuideHere())
	}
	return guides
}
