package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/vfs"
)

// Want is a request for one object.
type Want struct {
	ID     object.ID
	Kind   object.Kind
	Loc    index.Location
	Tag    int64 // for the caller's own use
	search bool  // search for a base image that holds it; the same for all wants of a Fetch
	tried  int   // number of copies already tried, besides the first; see spares

	cached bool // its run is read through the cache of the Reader
}

// Place returns the location of the object as one number, which no other object of the
// same reader has.
func (w *Want) Place() uint64 { return placeKey(w.Loc) }

// Locate looks up an object and returns a Want for it. ok is false if the object is lost
// and Locate has reported it to Reader.Lost.
//
// On error: damage, because the packs of a manifest must hold all of its objects.
func (rd *Reader) Locate(id object.ID, kind object.Kind, tag int64) (w Want, ok bool, err error) {
	w = Want{ID: id, Kind: kind, Tag: tag}
	if w.Loc, ok = rd.Index.Lookup(id); !ok {
		err = rd.lose(w, false, rd.missing(id, kind))
	}
	return w, ok, err
}

// Fetch reads and verifies objects. It reads each run once, and several runs in parallel.
// It calls deliver with each run and the wants whose objects are in it, sorted by tag.
// These calls come from several goroutines; run is valid until deliver returns. Fetch
// reorders wants.
func (rd *Reader) Fetch(ctx context.Context, wants []Want, deliver func(run []byte, batch []Want) error) error {
	slices.SortFunc(wants, func(a, b Want) int {
		return cmp.Or(cmp.Compare(a.Loc.Pack, b.Loc.Pack), cmp.Compare(a.Loc.Run, b.Loc.Run), cmp.Compare(a.Tag, b.Tag))
	})
	var starts []int // index of the first want of each run, then len(wants)
	for i := range wants {
		if i == 0 || wants[i].Loc.Pack != wants[i-1].Loc.Pack || wants[i].Loc.Run != wants[i-1].Loc.Run {
			starts = append(starts, i)
		}
	}
	starts = append(starts, len(wants))
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range min(rd.store.Workers(), len(starts)-1) {
		g.Go(func() error {
			f := fetcher{rd: rd}
			defer f.end()
			for {
				i := int(next.Add(1)) - 1
				if i >= len(starts)-1 {
					return nil
				}
				if err := ctx.Err(); err != nil {
					return err
				}
				if err := f.run(ctx, wants[starts[i]:starts[i+1]], deliver); err != nil {
					return err
				}
			}
		})
	}
	return g.Wait()
}

// fetcher is the state of one goroutine of Fetch, with the buffers that it reuses.
type fetcher struct {
	rd      *Reader
	file    vfs.File         // open pack, the one with this ordinal; nil: none
	base    *basefile.Reader // takes the place of file for a reference pack
	ordinal uint32
	ahead   ahead // of file; see Stream
	stored  []byte
	raw     []byte
	sums    Sums
}

// Sums verifies the hashes of objects, several of one length at a time. The zero value is empty.
type Sums struct {
	pages [][]byte
	want  []object.ID
	got   [object.Lanes]object.ID
	bad   []object.ID
}

// Add adds an object to verify. data must not change until Wrong is called.
func (s *Sums) Add(id object.ID, data []byte) {
	if len(s.pages) > 0 && len(data) != len(s.pages[0]) {
		s.flush()
	}
	if s.pages, s.want = append(s.pages, data), append(s.want, id); len(s.pages) == object.Lanes {
		s.flush()
	}
}

func (s *Sums) flush() {
	object.SumEqual(s.got[:len(s.pages)], s.pages)
	for i, id := range s.want {
		if s.got[i] != id {
			s.bad = append(s.bad, id)
		}
	}
	s.pages, s.want = s.pages[:0], s.want[:0]
}

// Wrong returns the objects whose data does not match their ID, and resets s. The result
// is valid until the next call of Add.
func (s *Sums) Wrong() []object.ID {
	s.flush()
	bad := s.bad
	s.bad = s.bad[:0]
	return bad
}

func (f *fetcher) run(ctx context.Context, batch []Want, deliver func(run []byte, batch []Want) error) error {
	if file := f.rd.FileOf(batch[0].Loc.Pack); file != nil {
		return f.referredRun(ctx, *file, batch, deliver)
	}
	loc := batch[0].Loc
	raw, done, err := f.runOf(ctx, batch[0])
	defer done()
	var moved *packstore.MovedError
	if errors.As(err, &moved) {
		return f.rd.fetchMoved(ctx, moved.To, batch, deliver)
	}
	if err != nil {
		return f.rd.fetchSpare(ctx, batch, err, deliver)
	}
	checked := -1 // offset of the object before; equal objects often follow each other
	for i := range batch {
		w := &batch[i]
		if int(w.Loc.Offset) == checked {
			continue
		}
		f.sums.Add(w.ID, raw[w.Loc.Offset:][:w.Loc.Length])
		checked = int(w.Loc.Offset)
	}
	wrong := f.sums.Wrong()
	if len(wrong) == 0 {
		return deliver(raw, batch)
	}
	cause := damage.New(fmt.Sprintf("object %s in %s", wrong[0], pack.Name(f.rd.Index.PackID(loc.Pack))), ErrWrongHash)
	isWrong := func(w Want) bool { return slices.Contains(wrong, w.ID) }
	bad := slices.DeleteFunc(slices.Clone(batch), func(w Want) bool { return !isWrong(w) })
	if good := slices.DeleteFunc(batch, isWrong); len(good) > 0 {
		if err := deliver(raw, good); err != nil {
			return err
		}
	}
	return f.rd.fetchSpare(ctx, bad, cause, deliver)
}

// fetchMoved is like Fetch, for objects whose pack has moved to another one after the Reader
// was created.
func (rd *Reader) fetchMoved(ctx context.Context, to pack.ID, batch []Want, deliver func(run []byte, batch []Want) error) error {
	places, err := rd.movedTo(ctx, to)
	if err != nil {
		return rd.fetchSpare(ctx, batch, err, deliver)
	}
	var there, lost []Want
	for _, w := range batch {
		loc, ok := places[w.ID]
		if !ok {
			lost = append(lost, w)
			continue
		}
		w.Loc = loc
		there = append(there, w)
	}
	if len(lost) > 0 {
		cause := damage.New("object "+lost[0].ID.String(), fmt.Errorf("not in %s, which its pack has moved to", pack.Name(to)))
		if err := rd.fetchSpare(ctx, lost, cause, deliver); err != nil {
			return err
		}
	}
	return rd.Fetch(ctx, there, deliver)
}

// movedTo returns the locations of the reader's objects in a pack that others have moved to.
func (rd *Reader) movedTo(ctx context.Context, to pack.ID) (map[object.ID]index.Location, error) {
	if err := rd.ReadTrailers(ctx); err != nil { // the result is kept, so it must cover all objects
		return nil, err
	}
	if err := rd.loading.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer rd.loading.Release(1)
	if places := rd.moved[to]; places != nil {
		return places, nil
	}
	places := map[object.ID]index.Location{}
	err := rd.store.Trailers(ctx, []pack.ID{to}, func(_ int, id pack.ID, t *pack.Trailer, err error) error {
		if err != nil {
			return err
		}
		rd.eachPlace(id, t, func(o object.ID, loc, _ index.Location) { places[o] = loc })
		return nil
	})
	if err != nil {
		return nil, err
	}
	rd.moved[to] = places
	return places, nil
}

func locationOf(ordinal uint32, o pack.Object) index.Location {
	return index.Location{Pack: ordinal, Run: o.Run, Offset: o.Offset, Length: o.Length}
}

// eachPlace calls visit with the location of each of the reader's objects in a pack, and with
// its location in the index. The reader need not know the pack.
func (rd *Reader) eachPlace(id pack.ID, t *pack.Trailer, visit func(o object.ID, here, first index.Location)) {
	runs, objects := t.Contents()
	ordinal := rd.add(id, t.Reference, runs, nil)
	for _, o := range rd.wanted(id, objects) {
		if first, known := rd.Index.Lookup(o.ID); known {
			visit(o.ID, locationOf(ordinal, o), first)
		}
	}
}

// runOf returns the raw bytes of the run that holds an object. They are valid until the next call, and
// until the caller calls done.
func (f *fetcher) runOf(ctx context.Context, w Want) (raw []byte, done func(), err error) {
	if !w.cached {
		raw, err = f.read(w.Loc.Pack, w.Loc.Run)
		return raw, func() {}, err
	}
	return f.rd.runCache.borrow(ctx, runKey{w.Loc.Pack, w.Loc.Run}, func() ([]byte, error) {
		raw, err := f.read(w.Loc.Pack, w.Loc.Run)
		if f.rd.runsOf(w.Loc.Pack)[w.Loc.Run].Algorithm == pack.Raw { // the cache keeps that buffer
			f.stored = nil
		} else {
			f.raw = nil
		}
		return raw, err
	})
}

// read returns the raw bytes of a run. They are valid until the next call.
func (f *fetcher) read(ordinal, run uint32) ([]byte, error) {
	if err := f.open(ordinal); err != nil {
		return nil, err
	}
	raw, err := f.decode(f.rd.runsOf(ordinal)[run])
	if err != nil {
		return nil, NameRun(f.rd.Index.PackID(ordinal), run, err)
	}
	return raw, nil
}

// decode is read for a run of the open pack.
func (f *fetcher) decode(run pack.Run) (_ []byte, err error) {
	stored := f.ahead.stored(run)
	switch {
	case stored == nil:
		if f.stored, err = pack.ReadRun(f.file, run, orIdle(f.stored)); err != nil {
			return nil, err
		}
		stored = f.stored
	case run.Algorithm == pack.Raw && f.rd.decoder.Domain == nil && run.StoredLen == run.RawLen:
		return stored, nil // the hashes of its objects show all that the checksum would
	}
	if run.Algorithm == pack.Raw {
		return f.rd.decoder.Decode(nil, run, stored)
	}
	f.raw, err = f.rd.decoder.Decode(orIdle(f.raw), run, stored)
	return f.raw, err
}

// end closes the fetcher, and gives up its buffers.
func (f *fetcher) end() {
	f.close()
	recycle(f.stored)
	recycle(f.raw)
	f.stored, f.raw = nil, nil
}

// open makes a pack the open one.
func (f *fetcher) open(ordinal uint32) error {
	if f.file != nil && f.ordinal == ordinal {
		return nil
	}
	f.close()
	file, err := f.rd.store.Open(f.rd.Index.PackID(ordinal))
	if err != nil {
		return err
	}
	f.file, f.ordinal = file, ordinal
	return nil
}

func (f *fetcher) close() {
	if f.base != nil {
		f.base.Close()
		f.base = nil
	}
	if f.file != nil {
		_ = f.file.Close() // opened for reading: nothing can be lost
		f.file = nil
	}
}
