package repository

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"fermata/imageio/basefile"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// The index knows reference packs, but not their pages. So no Writer relies on a file outside the
// repository unless its caller asks for that.

// referencePacks finds the reference packs of a file.
//
// Concurrency: safe for use by several goroutines.
type referencePacks struct {
	mu    sync.Mutex
	packs map[basefile.File]map[pack.ID]uint32 // guarded by mu; the number of each pack's part
}

// add notes a pack that is in the index.
func (p *referencePacks) add(id pack.ID, ref *pack.Reference) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.packs == nil {
		p.packs = map[basefile.File]map[pack.ID]uint32{}
	}
	if p.packs[ref.File] == nil {
		p.packs[ref.File] = map[pack.ID]uint32{}
	}
	p.packs[ref.File][id] = ref.Part.Number
}

// all returns all reference packs.
func (p *referencePacks) all() map[pack.ID]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[pack.ID]bool{}
	for _, ofFile := range p.packs {
		for id := range ofFile {
			all[id] = true
		}
	}
	return all
}

// of returns a pack for each part of a file that has one. If several nodes have described a part,
// all choose the same pack.
func (p *referencePacks) of(f basefile.File, x *index.Index) map[uint32]pack.ID {
	p.mu.Lock()
	defer p.mu.Unlock()
	parts := map[uint32]pack.ID{}
	for id, part := range p.packs[f] {
		if other, ok := parts[part]; !x.Has(id) {
			delete(p.packs[f], id)
		} else if !ok || slices.Compare(id[:], other[:]) < 0 {
			parts[part] = id
		}
	}
	return parts
}

// TableOf returns the pages of a base image that the repository knew at the last Refresh, as far
// as they fit into limit bytes of memory. It leaves out packs that cannot be read.
func (r *Repository) TableOf(ctx context.Context, f basefile.File, limit int64) (*basefile.Table, error) {
	var ids []pack.ID
	for _, id := range r.references.of(f, r.index) {
		if limit -= basefile.PartPages * basefile.PageCost; limit >= 0 {
			ids = append(ids, id)
		}
	}
	parts := make([]basefile.Part, len(ids))
	err := r.Packs.Trailers(ctx, ids, func(i int, _ pack.ID, t *pack.Trailer, err error) error {
		if err == nil && t.Reference != nil {
			parts[i] = t.Reference.Part
		}
		return nil
	})
	return basefile.NewTable(parts), err
}

// referredFile is a base image to which a Writer may refer.
type referredFile struct {
	basefile.Known
	parts []referredPart // as in Table.Parts
}

// referredPart says which reference pack describes a part.
type referredPart struct {
	ordinal uint32      // of the pack, if run is nil
	run     *pendingRun // stands for the pack that Finish writes if the part is used
	used    atomic.Bool
}

// Refer lets the images that are put with PutOptions.Refer depend on base images outside the
// repository. Call it before the first put.
func (w *Writer) Refer(bases []basefile.Known) {
	for _, b := range bases {
		f := referredFile{b, make([]referredPart, len(b.Table.Parts))}
		packs := w.r.references.of(b.File, w.r.index)
		for i, p := range b.Table.Parts {
			if id, ok := packs[p.Number]; ok && !w.doubtful[w.r.index.Add(id, nil)] {
				f.parts[i].ordinal = w.r.index.Add(id, nil)
			} else {
				f.parts[i].run = &pendingRun{}
			}
		}
		w.referred = append(w.referred, f)
	}
}

// referredBy returns the files to which a put may refer, the preferred ones first.
func (w *Writer) referredBy(opt PutOptions) []referredFile {
	if !opt.Refer {
		return nil
	}
	var first, last []referredFile
	for _, f := range w.referred {
		if slices.ContainsFunc(opt.Prefer, func(p basefile.File) bool { return p.SHA256 == f.File.SHA256 }) {
			first = append(first, f)
		} else {
			last = append(last, f)
		}
	}
	return append(first, last...)
}

// refer reports whether a page becomes a reference, and notes which pack describes it. A copy in
// the repository is better, because it depends on no file.
func (w *Writer) refer(wk *worker, id object.ID) bool {
	for n := range wk.referred {
		i, ok := wk.referred[n].Table.Find(id)
		if !ok {
			continue
		}
		if _, stored := w.r.index.Lookup(id); stored {
			return false
		}
		if part := &wk.referred[n].parts[i]; part.run != nil {
			part.used.Store(true)
			wk.holders.addRun(part.run)
		} else {
			wk.use(part.ordinal)
			wk.holders.addPack(part.ordinal)
		}
		return true
	}
	return false
}

// storeReferences begins to write the reference packs that are missing. All puts have ended.
func (w *Writer) storeReferences() error {
	for _, f := range w.referred {
		for i := range f.parts {
			if !f.parts[i].used.Load() {
				continue
			}
			p, err := w.r.Packs.Create(w.round, w.node, 0)
			if err != nil {
				return w.fail(err)
			}
			ref := pack.Reference{File: f.File, Part: f.Table.Parts[i]}
			p.Refer(ref)
			f.parts[i].run.pack = p.ID()
			w.finalising.Go(func() error {
				w.finalise(p)
				w.r.references.add(p.ID(), &ref)
				return nil // the error sticks to w
			})
		}
	}
	return nil
}

// CheckBases checks that this machine has the base images to which an image refers.
func (rd *Reader) CheckBases(ctx context.Context, ref Ref) error {
	return rd.objects.CheckBases(ctx, ref)
}
