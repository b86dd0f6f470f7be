package tree

import (
	"context"
	"fmt"
	"slices"

	"fermata/imageio/basefile"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// Several base images may contain a page, and this machine may have only one of them. Searching for
// a file is expensive. So a reader first tries all copies of a page without searching, and then all
// of them again with it.

// FileOf returns the base image that a reference pack describes, or nil for any other pack.
func (rd *Reader) FileOf(ordinal uint32) *basefile.File {
	id := rd.Index.PackID(ordinal)
	rd.mu.Lock()
	defer rd.mu.Unlock()
	return rd.files[id]
}

// referredRun is like run, for pages in a base image.
func (f *fetcher) referredRun(ctx context.Context, file basefile.File, batch []Want, deliver func(run []byte, batch []Want) error) error {
	run, cause := f.readReferred(ctx, file, batch, batch[0].search)
	if cause == nil {
		return deliver(run, batch)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	copies, err := f.rd.spares(ctx)
	if err != nil {
		return err
	}
	var next, anew []Want
	for _, w := range batch {
		switch places := copies[w.ID]; {
		case w.tried < len(places):
			w.Loc = places[w.tried]
			w.tried++
			next = append(next, w)
		case !w.search:
			w.Loc, _ = f.rd.Index.Lookup(w.ID)
			w.tried, w.search = 0, true
			anew = append(anew, w)
		default:
			return file.Unusable(cause)
		}
	}
	if err := f.rd.Fetch(ctx, anew, deliver); err != nil {
		return err
	}
	return f.rd.Fetch(ctx, next, deliver)
}

// readReferred reads and verifies pages of one run of a reference pack. The other bytes of the
// result have no meaning. It is valid until the fetcher reads again.
func (f *fetcher) readReferred(ctx context.Context, file basefile.File, batch []Want, search bool) (_ []byte, err error) {
	loc, finder := batch[0].Loc, f.rd.store.Bases
	defer func() {
		if err != nil { // the file may be found elsewhere, and a read may still use the buffer
			f.close()
			f.stored = nil
		}
	}()
	if search {
		if err := finder.Find(ctx, file); err != nil {
			return nil, err
		}
	}
	if f.base == nil || f.ordinal != loc.Pack {
		f.close()
		if f.base, err = finder.Open(ctx, file); err != nil {
			return nil, err
		}
		f.ordinal = loc.Pack
	}
	from, to := uint32(pack.MaxRunBytes), uint32(0)
	for _, w := range batch {
		from, to = min(from, w.Loc.Offset), max(to, w.Loc.Offset+w.Loc.Length)
	}
	f.stored = slices.Grow(f.stored[:0], int(to))[:to]
	off := f.rd.runsOf(loc.Pack)[loc.Run].Offset + int64(from)
	if err := f.base.ReadAt(ctx, f.stored[from:], off); err != nil {
		return nil, err
	}
	for _, w := range batch {
		f.sums.Add(w.ID, f.stored[w.Loc.Offset:][:w.Loc.Length])
	}
	if len(f.sums.Wrong()) > 0 {
		return nil, fmt.Errorf("%w in the %d bytes at offset %d; put the original file back", basefile.ErrChanged, to-from, off)
	}
	return f.stored, nil
}

// CheckBases checks that this machine has the base images to which an image refers. It reads only
// pages of files that cannot be opened at once.
//
// On error: basefile.ErrUnusable names the file.
func (rd *Reader) CheckBases(ctx context.Context, ref object.Ref) error {
	if err := rd.learn(ctx, ref, referencePacks); err != nil {
		return err
	}
	doubtful := map[uint32]bool{}
	opens := map[basefile.File]bool{}
	for _, ordinal := range rd.Ordinals() {
		file := rd.FileOf(ordinal)
		if file == nil {
			continue
		}
		if _, tried := opens[*file]; !tried {
			r, err := rd.store.Bases.Open(ctx, *file)
			if opens[*file] = err == nil; err == nil {
				r.Close()
			}
		}
		if !opens[*file] {
			doubtful[ordinal] = true
		}
	}
	if len(doubtful) == 0 {
		return nil
	}
	return rd.Pages(ctx, ref, func(wants []Want, _, _ int64) error {
		wants = slices.DeleteFunc(wants, func(w Want) bool { return !doubtful[w.Loc.Pack] })
		return rd.Fetch(ctx, wants, func([]byte, []Want) error { return nil })
	})
}

// VerifyBase reads and verifies all pages that a reference pack lists, and tries no other copies.
// The reader must know the pack.
//
// On error: basefile.ErrUnusable, or the error of ctx.
func (rd *Reader) VerifyBase(ctx context.Context, t *pack.Trailer) error {
	f := fetcher{rd: rd}
	defer f.close()
	ordinal := rd.Index.Add(t.Header.ID, nil)
	runs, objects := t.Contents()
	var batch []Want
	for i, run := range runs {
		batch = batch[:0]
		for _, o := range objects[run.First:][:run.Count] {
			batch = append(batch, Want{ID: o.ID, Loc: locationOf(ordinal, o)})
		}
		if _, err := f.readReferred(ctx, t.Reference.File, batch, i == 0); ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			return t.Reference.File.Unusable(err)
		}
	}
	return nil
}
