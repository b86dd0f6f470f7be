package repository

import (
	"cmp"
	"context"
	"slices"
	"time"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
)

// The index also has packs that a round has not asked for: those of other clusters on the node, and a few spare ones
// that no stock has. They may save it some bytes, so they must neither fail it nor hold it up.

const (
	// mostSpares is how many spare packs stay in the index from round to round. Each costs two calls.
	mostSpares = 8
	// sampleSize is how many new packs of other nodes a round adds to them. Guests that do the same work write equal
	// pages at about the same time. Each pack costs five calls.
	sampleSize = 4
	// smallManifest is the size up to which each node may read a manifest. That is some dozens of guests, or 5,000 packs.
	smallManifest = 256 << 10
	// sparePatience is how long a round waits for one call. It then does without all such packs that remain.
	sparePatience = 500 * time.Millisecond
)

// hasty returns the repository for packs that nobody has asked for. Calls that hang do not count against the round's.
func (r *Repository) hasty(ctx context.Context) *Repository {
	h := *r
	h.lookIn(r.over(r.room.hanging.Within(ctx, r.cfg.FS, sparePatience)))
	return &h
}

// spares returns the packs in the index that no stock has, the latest first.
func (r *Repository) spares() []pack.ID {
	ids := slices.DeleteFunc(r.index.Packs(), r.room.stocks.has)
	slices.SortFunc(ids, func(a, b pack.ID) int {
		x, _ := r.index.Ordinal(a)
		y, _ := r.index.Ordinal(b)
		return cmp.Compare(y, x)
	})
	return ids
}

func (r *Repository) trimSpares() {
	if ids := r.spares(); len(ids) > mostSpares {
		r.index.Drop(ids[mostSpares:])
	}
}

// checkOthers checks the packs in the index besides some that are known to be usable. It takes out those that are not,
// but their stocks keep them. It returns the ordinals of those that it could not check, if another round may be
// building on them.
func (r *Repository) checkOthers(ctx context.Context, checked map[pack.ID]bool) (doubtful map[uint32]bool) {
	ids := slices.DeleteFunc(r.index.Packs(), func(id pack.ID) bool { return checked[id] })
	found, _ := r.hasty(ctx).Packs.Inspect(ctx, ids) // each Condition says how far it has got
	var unfit []pack.ID
	doubtful = map[uint32]bool{}
	for i, id := range ids {
		switch ordinal, known := r.index.Ordinal(id); {
		case found[i].Usable && !isOlder(found[i], r.cfg.MaxPackAge):
		case known && !found[i].Absent && !found[i].Marked && r.room.stocks.has(id):
			doubtful[ordinal] = true
		default:
			unfit = append(unfit, id)
		}
	}
	r.index.Drop(unfit)
	return doubtful
}

// Sample adds packs to the index as far as they can be read at once. They may leave it again at the next Begin.
func (r *Repository) Sample(ctx context.Context, packs []string) {
	ids, _ := stableIDs(packs)
	ids, h := slices.DeleteFunc(ids, r.index.Has), r.hasty(ctx)
	found, _ := h.Packs.Inspect(ctx, ids)
	var usable []pack.ID
	for i, id := range ids {
		if found[i].Usable && !isOlder(found[i], r.cfg.MaxPackAge/2) {
			usable = append(usable, id)
		}
	}
	_ = h.learn(ctx, usable)
}

// SmallManifest returns the manifest of a round if that can be read at once, and is so small that all nodes may read
// it. Otherwise it returns nil.
func (r *Repository) SmallManifest(ctx context.Context, e manifest.Round) *manifest.Manifest {
	h := r.hasty(ctx)
	if size, err := h.OutcomeSize(e); err != nil || size > smallManifest {
		return nil
	}
	rec, _ := h.ReadOutcome(e)
	return rec.Manifest
}

// drawSample adds some packs that other nodes have added to the last checkpoint.
func (r *Repository) drawSample(ctx context.Context, h Holder, own stock) {
	m := r.SmallManifest(ctx, own.last)
	if m == nil {
		return
	}
	r.room.stocks.with(h, func(s *stock) { s.seen, s.stored = m.Packs, false })
	var sample []string
	for _, name := range m.Packs {
		_, seen := slices.BinarySearch(own.seen, name)
		id, _ := pack.ParseID(name) // the manifest is valid
		if _, has := own.packs[id]; !seen && !has && !r.index.Has(id) && len(sample) < sampleSize {
			sample = append(sample, name)
		}
	}
	r.Sample(ctx, sample)
}
