package repository

import (
	"fmt"
	"hash/maphash"
	"io"

	"fermata/imageio/extent"
	"fermata/imageio/object"
)

// readLeaf reads leaf i. It stores the leaf, or only checks it if it was taken from Base. old is
// the result of oldPages.
func (p *put) readLeaf(wk *worker, i int, old []object.ID) (err error) {
	if err := p.w.firstErr(); err != nil {
		return err
	}
	if p.kept(p.part(i)) {
		err = p.auditLeaf(wk, i)
	} else {
		err = p.putLeaf(wk, i, old)
	}
	if err != nil {
		return err
	}
	return p.release(extent.Of(p.part(i)))
}

// putLeaf stores leaf i and its pages.
func (p *put) putLeaf(wk *worker, i int, old []object.ID) error {
	wk.holders.reset()
	wk.referred, wk.steady = p.referred, p.lender == nil
	part := p.part(i)
	if err := p.load(wk, part, old); err != nil {
		return err
	}
	if old == nil && p.sameAsBase(wk, i) {
		return nil
	}
	wk.printing = p.opt.Fingerprint
	stats, print, err := p.pages(wk, part, p.w.putPages)
	wk.printing, err = false, orFirst(err, p.w.endPages(wk))
	if err == nil && p.opt.Audit {
		err = p.auditPages(wk, part, old)
	}
	if err != nil {
		return err
	}
	if stats.NonZeroBytes > 0 {
		id, err := p.w.putNode(wk, object.KindLeaf, wk.node)
		if err != nil {
			return err
		}
		pages := wk.children[:object.PageCount(part.Len)]
		if p.opt.Hashed != nil {
			p.opt.Hashed(id, pages)
		}
		if p.w.r.transient && p.patching() {
			p.w.r.recent.add(id, append(old[:0], pages...))
		}
		p.image.set(i, leaf{id: id, packs: sortedClone(wk.holders.packs), print: print, nonZero: int32(stats.NonZeroBytes)})
	}
	p.account(part.Len, stats, openLeaf{leaf: i, runs: wk.holders.runs})
	return nil
}

// sameAsBase takes leaf i from Ahead or Base if the loaded bytes have the same fingerprint, and
// reports whether it did. A guest may write to lent bytes meanwhile. That is harmless: the
// bytes that were hashed equal those in Base.
func (p *put) sameAsBase(wk *worker, i int) bool {
	base := p.opt.Ahead.leaf(p.w.r, i)
	ahead := base.print != 0
	if !ahead && p.opt.Base != nil {
		base = p.opt.Base.leaf(i)
	}
	if base.print == 0 {
		return false
	}
	for _, ordinal := range base.packs {
		if !p.w.r.index.Has(p.w.r.index.PackID(ordinal)) {
			return false // the pack was swept or is damaged: store the leaf again
		}
	}
	var print uint64
	var read int64
	for _, c := range wk.chunks {
		read += int64(len(c.bytes))
		for b, page := c.bytes, c.page; len(b) > 0; page++ {
			n := min(object.PageBytes, len(b))
			if !isZero(b[:n]) {
				print = foldPrint(p.w.r.seed, print, page, maphash.Bytes(p.w.r.seed, b[:n]))
			}
			b = b[n:]
		}
	}
	if print != base.print {
		return false
	}
	if ahead && !p.opt.Fingerprint {
		base.print = 0 // later generations know what has changed
	}
	p.image.set(i, base)
	for _, ordinal := range base.packs {
		wk.use(ordinal)
	}
	stats := ImageStats{NonZeroBytes: int64(base.nonZero), SameBytes: read}
	if ahead {
		stats.AheadBytes = read
	}
	p.account(p.part(i).Len, stats, openLeaf{})
	return true
}

// foldPrint adds a page that is not all zeros to the fingerprint of its leaf.
func foldPrint(seed maphash.Seed, print uint64, page int, hash uint64) uint64 {
	return max(1, maphash.Comparable(seed, [3]uint64{print, uint64(page), hash}))
}

// auditLeaf checks that leaf i equals the one that was taken from Base. It stores nothing.
func (p *put) auditLeaf(wk *worker, i int) error {
	part := p.part(i)
	if err := p.load(wk, part, nil); err != nil {
		return err
	}
	stats, _, err := p.pages(wk, part, sumPages)
	if err != nil {
		return err
	}
	var id object.ID
	if stats.NonZeroBytes > 0 {
		id = object.Sum(wk.node)
	}
	if id != p.image.leaf(i).id {
		return fmt.Errorf("%d bytes at %d: %w", part.Len, part.Off, ErrDiverged)
	}
	p.account(part.Len, ImageStats{AuditedBytes: stats.ChangedBytes}, openLeaf{})
	return nil
}

// nameFunc computes the ids of up to object.Lanes pages that are not all zeros. The id is
// zero if a page has become all zeros meanwhile. fresh is how many bytes of new pages it has
// stored.
type nameFunc func(wk *worker, pages [][]byte, ids []object.ID) (fresh int64, err error)

// chunk is a contiguous part of a leaf.
type chunk struct {
	page  int // position of its first page in the leaf
	bytes []byte
}

// load reads the parts of a leaf that may hold data, each of them once, unless it can reuse their
// old pages.
func (p *put) load(wk *worker, part extent.Extent, old []object.ID) error {
	wk.chunks = wk.chunks[:0]
	for e := range p.reuse(wk, part, old).RoundOut(object.PageBytes).All() {
		e = e.Intersect(part) // rounding may have passed the end of the image
		b, err := p.bytes(wk, part, e)
		if err != nil {
			return err
		}
		wk.chunks = append(wk.chunks, chunk{int((e.Off - part.Off) / object.PageBytes), b})
	}
	return nil
}

// pages computes the ids of the pages of the loaded leaf and leaves the encoded leaf in
// wk.node. If all pages are zeros, the leaf is no object and wk.node is unchanged. print is
// the leaf's fingerprint if wk.printing is set.
func (p *put) pages(wk *worker, part extent.Extent, name nameFunc) (stats ImageStats, print uint64, err error) {
	children := wk.children[:object.PageCount(part.Len)]
	stats.NonZeroBytes = wk.reused
	for _, c := range wk.chunks {
		stats.ChangedBytes += int64(len(c.bytes))
		if print, err = p.namePages(wk, c, children[c.page:], name, &stats, print); err != nil {
			return ImageStats{}, 0, err
		}
	}
	if stats.NonZeroBytes > 0 {
		wk.node = object.AppendNode(wk.node[:0], object.KindLeaf, children)
	}
	return stats, print, nil
}

// namePages writes the ids of the pages in a chunk to children, and adds them to the
// fingerprint.
func (p *put) namePages(wk *worker, c chunk, children []object.ID, name nameFunc, stats *ImageStats, print uint64) (uint64, error) {
	batch, b := &wk.batch, c.bytes
	batch.pages, batch.at = batch.pages[:0], batch.at[:0]
	for n := 0; len(b) > 0; n++ {
		page := b[:min(object.PageBytes, len(b))]
		b = b[len(page):]
		if !isZero(page) {
			batch.pages, batch.at = append(batch.pages, page), append(batch.at, n)
		}
		if len(batch.pages) < object.Lanes && len(b) > 0 || len(batch.pages) == 0 {
			continue
		}
		batch.prints = batch.prints[:0]
		fresh, err := name(wk, batch.pages, batch.ids[:len(batch.pages)])
		if err != nil {
			return 0, err
		}
		stats.NewBytes += fresh
		for i, at := range batch.at {
			children[at] = batch.ids[i]
			if batch.ids[i].IsZero() {
				continue
			}
			stats.NonZeroBytes += int64(len(batch.pages[i]))
			if wk.printing {
				print = foldPrint(p.w.r.seed, print, c.page+at, batch.prints[i])
			}
		}
		batch.pages, batch.at = batch.pages[:0], batch.at[:0]
	}
	return print, nil
}

// bytes returns the bytes of e, lent or read. They are valid until the worker's next leaf.
func (p *put) bytes(wk *worker, part, e extent.Extent) ([]byte, error) {
	if p.lender != nil {
		b, err := p.lender.Lend(e.Off, int(e.Len))
		if err == nil && int64(len(b)) != e.Len {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, fmt.Errorf("read source at %d: %w", e.Off, err)
		}
		return b, nil
	}
	b := wk.readBuffer()[e.Off-part.Off:][:e.Len]
	n, err := p.src.ReadAt(b, e.Off)
	if n < len(b) {
		wk.read = nil // a read that was abandoned may still write to it
		if err == nil || err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return nil, fmt.Errorf("read source at %d: %w", e.Off+int64(n), err)
	}
	return b, nil
}
