package repository

import (
	"bytes"
	"hash/maphash"
	"slices"

	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
)

// worker holds the buffers that one goroutine needs to turn a leaf into objects. It is reused
// for all leaves, so that nothing is allocated per page. Finish stores its open runs.
type worker struct {
	pages      runBuilder   // open run of pages
	nodes      runBuilder   // open run of tree nodes; apart from pages, because a restart reads them first
	read       *vfs.Buffer  // bytes of one leaf
	steady     bool         // the pages of the current leaf are in read, so nobody changes them
	copies     pack.Builder // of the lent pages of the current leaf; in read
	compressed []byte
	node       []byte                   // encoding of a node
	children   [object.Fanout]object.ID // of the current leaf
	batch      pageBatch
	printing   bool                // whether the current leaf gets a fingerprint
	referred   []referredFile      // to which pages of the current leaf may refer
	chunks     []chunk             // loaded parts of the current leaf
	staged     [][]byte            // pages of the current batch, padded to full length
	used       map[uint32]struct{} // ordinals of finalised packs that hold objects of this round
	lastUsed   uint32              // ordinal added last, which is nearly always the next one, too
	reused     int64               // bytes of the current leaf's pages that were taken from Base
	holders    holders             // of the current leaf
}

func newWorker(runBytes int) *worker {
	return &worker{
		pages:      newRunBuilder(runBytes),
		nodes:      newRunBuilder(runBytes),
		compressed: make([]byte, pack.MaxStoredLen(runBytes)),
		used:       map[uint32]struct{}{},
		lastUsed:   ^uint32(0),
	}
}

func (wk *worker) use(ordinal uint32) {
	if ordinal != wk.lastUsed {
		wk.used[ordinal] = struct{}{}
		wk.lastUsed = ordinal
	}
}

// readBuffer returns the buffer for the bytes of a leaf.
func (wk *worker) readBuffer() []byte {
	if wk.read == nil {
		wk.read = vfs.NewBuffer()
	}
	return wk.read[:object.LeafBytes]
}

// pageBatch holds pages that are hashed together.
type pageBatch struct {
	pages [][]byte
	at    []int // position of each page in its chunk
	ids   [object.Lanes]object.ID
	// prints are fast hashes of exactly the bytes that ids are the hashes of. Empty if the
	// leaf gets no fingerprint.
	prints []uint64
}

// of returns the open run for objects of a kind.
func (wk *worker) of(kind object.Kind) *runBuilder {
	if kind == object.KindPage {
		return &wk.pages
	}
	return &wk.nodes
}

// runBuilder collects objects for the next run of a pack.
type runBuilder struct {
	pack.Builder
	run *pendingRun // the run that the objects will be in; a new one after each reset
	// span takes the place of Raw while the pages of the run follow each other in the worker's read buffer. It is empty
	// between two leaves.
	span []byte
}

func newRunBuilder(target int) runBuilder {
	return runBuilder{Builder: pack.Builder{Target: target}, run: &pendingRun{}}
}

func (b *runBuilder) reset() {
	b.run, b.span = &pendingRun{}, nil
	b.Reset()
}

// raw returns the bytes of the run.
func (b *runBuilder) raw() []byte {
	if len(b.span) > 0 {
		return b.span
	}
	return b.Raw
}

func (b *runBuilder) hasRoomForPage() bool { return len(b.raw())+object.PageBytes <= b.Target }

// addPage adds a page of the read buffer.
func (b *runBuilder) addPage(id object.ID, page []byte) {
	b.Objects = append(b.Objects, pack.Object{ID: id, Kind: object.KindPage, Length: object.PageBytes})
	switch n := len(b.span); {
	case n == 0 && len(b.Raw) == 0:
		b.span = page
	case n > 0 && n < cap(b.span) && &b.span[:n+1][n] == &page[0]:
		b.span = b.span[:n+len(page)]
	default:
		b.detach()
		b.Raw = append(b.Raw, page...)
	}
}

// detach makes the run independent of the read buffer.
func (b *runBuilder) detach() {
	if len(b.span) > 0 {
		b.Raw, b.span = append(slices.Grow(b.Raw, b.Target), b.span...), nil
	}
}

// stage returns pages in the read buffer, padded to full length.
func (wk *worker) stage(pages [][]byte) [][]byte {
	if !wk.steady {
		if len(wk.pages.span) == 0 { // no earlier copy is needed, so stay in the processor's cache
			wk.copies.Raw = wk.readBuffer()[:0]
		}
		wk.staged = wk.copies.Stage(pages, wk.staged)
		return wk.staged
	}
	wk.staged = append(wk.staged[:0], pages...)
	last := len(pages) - 1 // only the last page of an image may be short
	wk.staged[last] = pages[last][:object.PageBytes]
	clear(wk.staged[last][len(pages[last]):])
	return wk.staged
}

// putPages stores pages that are not all zeros, each at most PageBytes long, and sets their
// ids. fresh is how many bytes of new pages it has stored. endPages must follow the last call for a leaf.
//
// It copies lent pages before it hashes them. So if the source changes meanwhile, the result may be
// the old page, the new one or a mixture, but the hash always matches the stored bytes. If a
// page has become all zeros, its id is zero.
func (w *Writer) putPages(wk *worker, pages [][]byte, ids []object.ID) (fresh int64, err error) {
	b, staged := &wk.pages, wk.stage(pages)
	object.SumPages(ids, staged) // all at once, wherever the run ends: a few pages take as long as object.Lanes
	for i, page := range staged {
		if wk.printing {
			wk.batch.prints = append(wk.batch.prints, maphash.Bytes(w.r.seed, page[:len(pages[i])]))
		}
		if !wk.steady && isZero(page) {
			ids[i] = object.ID{}
			continue
		}
		if !b.hasRoomForPage() { // first: take needs to know the run that the page will be in
			if err := w.store(wk, b); err != nil {
				return fresh, err
			}
		}
		if !w.refer(wk, ids[i]) && w.take(wk, ids[i], b.run) {
			b.addPage(ids[i], page)
			fresh += int64(len(pages[i]))
		}
	}
	return fresh, nil
}

// endPages frees the read buffer for the next leaf.
func (w *Writer) endPages(wk *worker) error {
	defer wk.pages.detach()
	if wk.pages.hasRoomForPage() {
		return nil
	}
	return w.store(wk, &wk.pages)
}

// sumPages sets the ids of pages as putPages does, but stores nothing.
func sumPages(wk *worker, pages [][]byte, ids []object.ID) (fresh int64, err error) {
	wk.staged = append(wk.staged[:0], pages...)
	for i, page := range pages {
		if len(page) < object.PageBytes { // only the last page of an image
			wk.staged[i] = append(make([]byte, 0, object.PageBytes), page...)[:object.PageBytes]
		}
	}
	object.SumPages(ids, wk.staged)
	return 0, nil
}

// putNode stores a leaf, branch or root.
func (w *Writer) putNode(wk *worker, kind object.Kind, data []byte) (object.ID, error) {
	id := object.Sum(data)
	return id, w.put(wk, kind, id, data)
}

// put adds an object to an open run unless it is stored already. id is the hash of data.
func (w *Writer) put(wk *worker, kind object.Kind, id object.ID, data []byte) error {
	b := wk.of(kind)
	// Make room first: take needs to know the run that the object will be in.
	if b.IsFull(len(data)) {
		if err := w.store(wk, b); err != nil {
			return err
		}
	}
	if w.take(wk, id, b.run) {
		b.Add(id, kind, data)
	}
	return nil
}

// take reports whether an object must be stored in run, and notes which pack or run holds it.
func (w *Writer) take(wk *worker, id object.ID, run *pendingRun) (store bool) {
	store, at, ordinal := w.pending.take(id, run, w.lookUp)
	if at != nil {
		wk.holders.addRun(at)
		return store
	}
	wk.use(ordinal)
	wk.holders.addPack(ordinal)
	return store
}

// isZero reports whether p is all zeros: its first byte is zero, and every other byte equals
// the one before it.
func isZero(p []byte) bool { return p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1]) }
