package repository

import (
	"context"
	"fmt"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// patchWindow is the number of leaves of Base that are read at a time. Their ids take 2 MiB.
const patchWindow = 128

// patches finds the pages that partly changed leaves have in Base; see PutOptions.Patch. It reads
// them from the repository, because an Image that kept them would need 8 MiB per GiB. Only the
// goroutine that called PutImage uses it.
type patches struct {
	leaves []int       // ascending
	ids    []object.ID // of these leaves in Base

	reader   *tree.Reader // nil until it is needed
	from, to int          // the part of leaves that was read last
	pages    []object.ID  // of that part; nil if it could not be read
}

// planPatch notes leaf i, which must be read, if some of its data has not changed.
func (p *put) planPatch(i int) {
	part := p.part(i)
	if p.patching() && !p.w.r.transient && !p.data.Within(part).Subtract(p.changed.Within(part)).Empty() {
		p.patches.leaves = append(p.patches.leaves, i)
		p.patches.ids = append(p.patches.ids, p.opt.Base.leaf(i).id)
	}
}

func (p *put) patching() bool {
	return p.opt.Patch && !p.opt.Fingerprint && p.opt.Base != nil && p.tracked != nil
}

// oldPages returns the pages of leaf i in Base, or nil if the whole leaf must be read. That is also
// the answer if the repository cannot be read: the source has everything.
func (p *put) oldPages(ctx context.Context, i int) []object.ID {
	count := func(leaf int) int { return int(object.PageCount(p.part(leaf).Len)) }
	if p.w.r.transient && p.patching() && !p.kept(p.part(i)) {
		return p.w.r.recent.take(p.opt.Base.leaf(i).id, count(i))
	}
	s := &p.patches
	n, found := slices.BinarySearch(s.leaves, i)
	if !found {
		return nil
	}
	if s.reader == nil {
		var err error
		if s.reader, err = tree.ForNodes(ctx, p.w.r.Packs, p.w.r.index, s.ids); err != nil {
			*s = patches{}
			return nil
		}
	}
	if n < s.from || n >= s.to {
		s.from, s.to = n, min(n+patchWindow, len(s.leaves))
		total := (s.to-1-s.from)*object.Fanout + count(s.leaves[s.to-1])
		s.pages, _ = s.reader.Below(ctx, s.ids[s.from:s.to], object.KindLeaf, total, nil)
	}
	if s.pages == nil {
		return nil
	}
	return s.pages[(n-s.from)*object.Fanout:][:count(i)]
}

// pageOf returns page n of a leaf.
func pageOf(part extent.Extent, n int) extent.Extent {
	return part.Intersect(extent.Extent{Off: part.Off + int64(n)*object.PageBytes, Len: object.PageBytes})
}

// reuse begins a leaf in wk.children with those of its old pages that have not changed and that the
// repository still has. It returns the parts that remain to be read. An audit reuses nothing.
func (p *put) reuse(wk *worker, part extent.Extent, old []object.ID) (rest extent.Set) {
	clear(wk.children[:])
	wk.reused = 0
	if old == nil || p.opt.Audit {
		return p.data.Within(part)
	}
	data, changed := p.data.Within(part), p.changed.Within(part)
	for n, id := range old {
		switch page := pageOf(part, n); {
		case !data.Overlaps(page):
		case changed.Overlaps(page) || !id.IsZero() && !p.rely(wk, id):
			rest.Add(page)
		case !id.IsZero():
			wk.children[n] = id
			wk.reused += page.Len
		}
	}
	return rest
}

// rely reports whether a page need not be stored again, and notes which pack holds it.
func (p *put) rely(wk *worker, id object.ID) bool {
	loc, known := p.w.lookUp(id)
	if known {
		wk.use(loc.Pack)
		wk.holders.addPack(loc.Pack)
	}
	return known || p.w.refer(wk, id)
}

// auditPages checks that the unchanged pages of the leaf in wk.children equal the old ones.
func (p *put) auditPages(wk *worker, part extent.Extent, old []object.ID) error {
	for n, id := range old {
		if page := pageOf(part, n); id != wk.children[n] && !p.changed.Overlaps(page) {
			return fmt.Errorf("%d bytes at %d: %w", page.Len, page.Off, ErrDiverged)
		}
	}
	return nil
}
