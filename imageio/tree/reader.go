// Package tree reads images, which a repository stores as trees of objects in packs. It
// verifies every object by its hash, and reads another copy of an object if one is damaged.
package tree

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// Reader reads objects from a given set of packs. It keeps no file open between calls. If
// several packs hold an object, it reads the copy in the pack with the lowest ID, and falls
// back to the others if that copy is unreadable or wrong. It prefers a stored copy to one in a
// base image.
//
// Concurrency: all methods may be called from any goroutine. Do not change the fields after
// the first call.
type Reader struct {
	Packs       []pack.ID         // in ascending order
	Failed      map[pack.ID]error // packs that cannot be read
	FirstFailed error             // of the lowest pack in Failed, preferring those that may be intact; or nil
	Index       *index.Index      // the objects, each located in the lowest pack that holds it
	// Lost is called with every object of which no pack has an intact copy, and the Reader
	// continues without that object. known reports whether a pack lists the object. Calls
	// come from several goroutines. If Lost is nil, such an object is an error.
	//
	// A Reader with Lost stops at the first copy that is unavailable, because that may be
	// intact. Without Lost, it tries the other copies.
	Lost func(w Want, known bool, cause error)

	store   *packstore.Store                 // immutable
	want    func(pack.ID, *pack.Object) bool // immutable; selects the objects in Index; nil: all
	decoder *pack.Decoder
	guided  *guided // immutable; nil unless the Reader comes from OpenGuided

	stretches *semaphore.Weighted // limits the buffers of all calls of Stream

	runCache  cache[runKey, []byte]       // for opened images
	nodeCache cache[nodeKey, []object.ID] // for opened images

	mu    sync.Mutex
	runs  map[pack.ID][]pack.Run     // guarded by mu
	files map[pack.ID]*basefile.File // guarded by mu; of reference packs
	added uint32                     // guarded by mu; the highest ordinal of a pack in Index, plus one

	loading *semaphore.Weighted                      // of weight 1; held while trailers are read again
	moved   map[pack.ID]map[object.ID]index.Location // guarded by loading; see movedTo
	copies  map[object.ID][]index.Location           // guarded by loading; nil until it is needed; see spares
	unread  error                                    // of a pack that may have further copies; set with copies
}

// Open returns a reader for packs, usually those of a manifest. It reads their trailers. If
// a pack is damaged or missing, only the objects that no other pack holds are lost; Complete
// finds them.
//
// On error: damage if no pack can be read, or frame.ErrNewerFormat.
func Open(ctx context.Context, store *packstore.Store, packs []string) (*Reader, error) {
	ids, err := packstore.ParseIDs(packs)
	if err != nil {
		return nil, err
	}
	rd, err := Load(ctx, store, ids, nil)
	if err != nil {
		return nil, err
	}
	if err := rd.usable(); err != nil {
		return nil, err
	}
	return rd, nil
}

// Load returns a reader for those of the packs that can be read. want selects the objects
// that the reader knows; nil selects all. Errors of single packs are in Failed; the returned
// error never belongs to a single pack.
func Load(ctx context.Context, store *packstore.Store, ids []pack.ID, want func(pack.ID, *pack.Object) bool) (*Reader, error) {
	rd := newReader(store, ids, want)
	if want == nil {
		objects, err := store.AboutObjects(ctx, rd.Packs)
		if err != nil {
			return nil, err
		}
		rd.Index.Reserve(objects)
	}
	failed, err := rd.addPacks(ctx, rd.Packs)
	if err != nil {
		return nil, err
	}
	rd.noteFailed(failed)
	return rd, nil
}

func newReader(store *packstore.Store, ids []pack.ID, want func(pack.ID, *pack.Object) bool) *Reader {
	rd := &Reader{store: store, Packs: inOrder(slices.Clone(ids)), want: want, Failed: map[pack.ID]error{}, Index: index.NewLowest(), decoder: store.Decoder(),
		runs: map[pack.ID][]pack.Run{}, files: map[pack.ID]*basefile.File{},
		loading: semaphore.NewWeighted(1), moved: map[pack.ID]map[object.ID]index.Location{}}
	rd.stretches = semaphore.NewWeighted(maxStretches)
	rd.runCache.recycle = recycle
	rd.runCache.limit, rd.nodeCache.limit = cachedRuns, cachedNodes
	return rd
}

// inOrder sorts packs, and removes those that occur twice.
func inOrder(ids []pack.ID) []pack.ID {
	slices.SortFunc(ids, func(a, b pack.ID) int { return bytes.Compare(a[:], b[:]) })
	return slices.Compact(ids)
}

// addPacks reads the trailers of packs, and returns the errors of those that cannot be read.
func (rd *Reader) addPacks(ctx context.Context, ids []pack.ID) (map[pack.ID]error, error) {
	var mu sync.Mutex
	failed := map[pack.ID]error{} // guarded by mu
	err := rd.store.Trailers(ctx, ids, func(i int, id pack.ID, t *pack.Trailer, err error) error {
		if errors.Is(err, fs.ErrNotExist) && !errors.Is(err, damage.ErrCorrupt) {
			err = damage.New(pack.Name(id), err)
		}
		if err != nil {
			mu.Lock()
			defer mu.Unlock()
			failed[ids[i]] = err
			return nil
		}
		runs, objects := t.Contents()
		rd.add(id, t.Reference, runs, rd.wanted(id, objects))
		return nil
	})
	return failed, err
}

// noteFailed sets Failed and FirstFailed.
func (rd *Reader) noteFailed(failed map[pack.ID]error) {
	clear(rd.Failed)
	maps.Copy(rd.Failed, failed)
	rd.FirstFailed = nil
	for _, id := range rd.searched() {
		rd.FirstFailed = milder(rd.FirstFailed, rd.Failed[id])
	}
}

// add makes the runs of a pack readable, and its objects known. It returns the ordinal of the
// pack. Adding a pack again, because several packs have moved to it, changes nothing.
func (rd *Reader) add(id pack.ID, ref *pack.Reference, runs []pack.Run, objects []pack.Object) uint32 {
	rd.mu.Lock()
	rd.runs[id] = runs // first, because others may read an object as soon as the index has it
	if ref != nil {
		file := ref.File // a copy, which does not keep the pages of ref in memory
		rd.files[id] = &file
	}
	rd.mu.Unlock()
	if ref != nil {
		rd.Index.PutLast(id)
	}
	ordinal := rd.Index.Add(id, objects)
	rd.mu.Lock()
	defer rd.mu.Unlock()
	rd.added = max(rd.added, ordinal+1)
	return ordinal
}

// runsOf returns the runs of a pack.
func (rd *Reader) runsOf(ordinal uint32) []pack.Run {
	id := rd.Index.PackID(ordinal)
	rd.mu.Lock()
	defer rd.mu.Unlock()
	return rd.runs[id]
}

// RawBytes returns the uncompressed size of a pack.
func (rd *Reader) RawBytes(ordinal uint32) (sum int64) {
	for _, run := range rd.runsOf(ordinal) {
		sum += int64(run.RawLen)
	}
	return sum
}

// wanted returns the objects of a pack that the reader knows. It may change objects.
func (rd *Reader) wanted(id pack.ID, objects []pack.Object) []pack.Object {
	if rd.want == nil {
		return objects
	}
	return slices.DeleteFunc(objects, func(o pack.Object) bool { return !rd.want(id, &o) })
}

// Ordinals returns the ordinals of the packs that were read, in the order of the packs' IDs.
func (rd *Reader) Ordinals() []uint32 {
	rd.mu.Lock()
	all := make([]uint32, rd.added)
	rd.mu.Unlock()
	for i := range all {
		all[i] = uint32(i)
	}
	slices.SortFunc(all, func(a, b uint32) int {
		x, y := rd.Index.PackID(a), rd.Index.PackID(b)
		return bytes.Compare(x[:], y[:])
	})
	return all
}
