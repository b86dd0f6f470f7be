// Package index finds objects: it maps an object's hash to the pack, the run and the
// offset at which it is stored. It is kept in memory and built from the trailers of
// packs, so it can be discarded at any time.
//
// It uses 38 to 40 bytes of memory per object, 1 % of the size of the pages. These
// are the hash, and a slot of five bytes in a hash table that is 72 to 90 % full. The
// hashes of a pack are in the order of its objects, so most locations need no memory
// of their own. There are only a few pointers per 4,096 objects for the garbage
// collector to follow.
//
// Lock order: Index.mu, then one shard.mu.
package index

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// Location is the place where an object is stored.
type Location struct {
	Pack   uint32 // ordinal of the pack, see Index.PackID
	Run    uint32
	Offset uint32 // in the run, uncompressed
	Length uint32
}

// shardCount is the number of hash tables, each with its own lock, so that lookups on
// all cores rarely meet. Hashes are uniform, so the tables have about the same size.
const shardCount = 256

// Index maps objects to locations.
//
// Concurrency: safe for use by several goroutines.
type Index struct {
	shards [shardCount]shard
	// segments holds all objects by number: the high bits of a number select the
	// segment. The slice is replaced under mu. Read it while you hold the lock of a
	// shard: a shard contains only numbers whose segments are in the slice.
	segments atomic.Pointer[[]*segment]

	mu       sync.RWMutex
	ids      []pack.ID           // guarded by mu; by ordinal; it only grows, so ordinals stay valid
	ordinals map[pack.ID]uint32  // guarded by mu; of the packs that are in the index now
	held     map[uint32][]uint32 // guarded by mu; numbers of a pack's segments, by its ordinal
	last     map[pack.ID]bool    // guarded by mu; see PutLast
	free     []uint32            // guarded by mu; numbers of segments that can be reused

	lowest bool // immutable; see NewLowest
}

// ObjectBytes is the maximum memory per object.
const ObjectBytes = 40

// segmentObjects is the maximum number of objects in a segment.
const segmentObjects = 1 << 12

// segment holds up to segmentObjects objects of one pack. Only shadowed changes.
type segment struct {
	pack      uint32 // ordinal
	ids       []object.ID
	stretches []stretch   // ascending by first
	shadowed  atomic.Bool // the index locates one of its objects elsewhere
}

// stretch is a series of objects of equal length that follow each other in a run.
type stretch struct {
	first               uint32 // index of its first object in ids
	run, offset, length uint32 // location of its first object
}

// byShard fills order with the positions of all objects, sorted by shard and then by position, and returns it. Each
// shard is then locked, and loaded into the processor's cache, once for many objects.
func (s *segment) byShard(order []uint16) []uint16 {
	var next [shardCount + 1]uint16
	for i := range s.ids {
		next[int(s.ids[i][0])+1]++
	}
	for n := range shardCount {
		next[n+1] += next[n]
	}
	for i := range s.ids {
		at := &next[s.ids[i][0]]
		order[*at] = uint16(i)
		*at++
	}
	return order
}

// location returns the location of object i.
func (s *segment) location(i uint32) Location {
	n := sort.Search(len(s.stretches), func(n int) bool { return s.stretches[n].first > i })
	st := &s.stretches[n-1]
	return Location{Pack: s.pack, Run: st.run, Offset: st.offset + (i-st.first)*st.length, Length: st.length}
}

// shard is a hash table with open addressing. Each slot has a tag, which is one byte
// of the hash, or 0 if the slot is free, and the number of an object. The tags are
// stored together, so a search usually reads one cache line of tags and then the
// right object.
type shard struct {
	mu      sync.RWMutex
	tags    []uint8  // guarded by mu
	numbers []uint32 // guarded by mu; as long as tags
	used    int      // guarded by mu; slots that are not free
}

const (
	minSlots = 8
	// A table that is 9/10 full grows by a quarter, and is then 72 % full.
	fullNum, fullDen = 9, 10
	growNum, growDen = 5, 4
)

// tagOf returns the tag of an object. It is never 0. Neither the shard nor the
// position in the table depends on the same byte.
func tagOf(id object.ID) uint8 { return max(1, id[9]) }

// New returns an empty index.
func New() *Index {
	x := &Index{ordinals: map[pack.ID]uint32{}, held: map[uint32][]uint32{}, last: map[pack.ID]bool{}}
	x.segments.Store(new([]*segment))
	return x
}

// NewLowest returns an empty index that locates an object in the pack with the lowest
// ID if several packs hold it, no matter in which order the packs are added.
func NewLowest() *Index {
	x := New()
	x.lowest = true
	return x
}

// PutLast makes an index of NewLowest prefer all other packs to this one. Call it before Add.
func (x *Index) PutLast(id pack.ID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.last[id] = true
}

// before reports whether pack a is preferred to b. Callers hold mu.
func (x *Index) before(a, b pack.ID) bool {
	if x.last[a] != x.last[b] {
		return x.last[b]
	}
	return bytes.Compare(a[:], b[:]) < 0
}

// Reserve makes room for about the given number of additional objects. Without it,
// most of the time to add objects is spent on growing the tables.
func (x *Index) Reserve(objects int) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	segments := *x.segments.Load()
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.Lock()
		if n := (s.used+objects/shardCount*51/50)*fullDen/fullNum + 1; n > len(s.tags) {
			s.resize(segments, n)
		}
		s.mu.Unlock()
	}
}

// Add adds the objects of a pack and returns the ordinal of the pack. An object that
// is already in the index keeps its location, except in an index made by NewLowest.
// Adding a pack again changes nothing.
//
// Several goroutines can add packs at the same time. Only the assignment of numbers
// is serialised.
func (x *Index) Add(id pack.ID, objects []pack.Object) uint32 {
	ord, numbers, known := x.register(id, objects)
	if known {
		return ord
	}
	x.mu.RLock() // keeps Remove out
	defer x.mu.RUnlock()
	segments := *x.segments.Load()
	// wins reports whether a location in this pack replaces one in another pack.
	wins := func(other uint32) bool { return x.lowest && x.before(id, x.ids[other]) }
	var order [segmentObjects]uint16
	for _, number := range numbers {
		s := segments[number]
		if s == nil || s.pack != ord {
			return ord // the pack was removed meanwhile
		}
		for rest := s.byShard(order[:len(s.ids)]); len(rest) > 0; {
			sh := x.shard(s.ids[rest[0]])
			sh.mu.Lock()
			// Load the segments again: another pack may have been added since, and
			// the shard may contain its numbers.
			for now := *x.segments.Load(); len(rest) > 0 && x.shard(s.ids[rest[0]]) == sh; rest = rest[1:] {
				sh.add(now, s.ids[rest[0]], number*segmentObjects+uint32(rest[0]), wins)
			}
			sh.mu.Unlock()
		}
	}
	return ord
}

// register assigns an ordinal to a pack and numbers to its objects, unless the pack
// is known.
func (x *Index) register(id pack.ID, objects []pack.Object) (ord uint32, numbers []uint32, known bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if ord, ok := x.ordinals[id]; ok {
		return ord, nil, true
	}
	ord = uint32(len(x.ids))
	x.ids = append(x.ids, id)
	x.ordinals[id] = ord
	for len(objects) > 0 {
		n := min(segmentObjects, len(objects))
		numbers = append(numbers, x.publish(newSegment(ord, objects[:n])))
		objects = objects[n:]
	}
	x.held[ord] = numbers
	return ord, numbers, false
}

func newSegment(ord uint32, objects []pack.Object) *segment {
	s := &segment{pack: ord, ids: make([]object.ID, len(objects))}
	for i := range objects {
		o := &objects[i]
		s.ids[i] = o.ID
		if n := len(s.stretches); n > 0 {
			st := &s.stretches[n-1]
			if o.Run == st.run && o.Length == st.length && o.Offset == st.offset+(uint32(i)-st.first)*st.length {
				continue
			}
		}
		s.stretches = append(s.stretches, stretch{uint32(i), o.Run, o.Offset, o.Length})
	}
	s.stretches = slices.Clip(s.stretches)
	return s
}

// publish assigns a number to a segment. Callers hold mu. Numbers suffice for 2^32
// objects, which is 16 TiB of pages.
func (x *Index) publish(s *segment) uint32 {
	segments := *x.segments.Load()
	if n := len(x.free); n > 0 {
		number := x.free[n-1]
		x.free = x.free[:n-1]
		replaced := slices.Clone(segments)
		replaced[number] = s
		x.segments.Store(&replaced)
		return number
	}
	// Readers that hold the old slice do not look beyond its end.
	segments = append(segments, s)
	x.segments.Store(&segments)
	return uint32(len(segments) - 1)
}

// slot returns the slot of id, or the free slot where it belongs. Callers hold mu and
// ensure that there is a free slot.
func (s *shard) slot(segments []*segment, id object.ID) int {
	// The first byte of the hash selects the shard.
	i, _ := bits.Mul64(binary.LittleEndian.Uint64(id[1:]), uint64(len(s.tags)))
	for want := tagOf(id); ; i++ {
		if i == uint64(len(s.tags)) {
			i = 0
		}
		switch s.tags[i] {
		case 0:
			return int(i)
		case want:
			if *idOf(segments, s.numbers[i]) == id {
				return int(i)
			}
		}
	}
}

func idOf(segments []*segment, number uint32) *object.ID {
	return &segments[number/segmentObjects].ids[number%segmentObjects]
}

// add adds an object unless it is in the table. If it is, wins decides whether number
// replaces the old one. Callers hold mu.
func (s *shard) add(segments []*segment, id object.ID, number uint32, wins func(pack uint32) bool) {
	if (s.used+1)*fullDen > len(s.tags)*fullNum { // keep at least one slot free
		s.resize(segments, max(minSlots, len(s.tags)*growNum/growDen))
	}
	at := s.slot(segments, id)
	switch {
	case s.tags[at] == 0:
		s.tags[at], s.numbers[at] = tagOf(id), number
		s.used++
	case wins(segments[s.numbers[at]/segmentObjects].pack):
		segments[s.numbers[at]/segmentObjects].shadowed.Store(true)
		s.numbers[at] = number
	default:
		segments[number/segmentObjects].shadowed.Store(true)
	}
}

// resize replaces the table by one with n slots. Callers hold mu.
func (s *shard) resize(segments []*segment, n int) {
	tags, numbers := s.tags, s.numbers
	s.tags, s.numbers = make([]uint8, n), make([]uint32, n)
	const batch = 64
	var hashes [batch]uint64
	for len(tags) > 0 {
		some := tags[:min(batch, len(tags))]
		for i, tag := range some { // a loop of its own, so that the cache misses overlap
			if tag != 0 {
				hashes[i] = binary.LittleEndian.Uint64(idOf(segments, numbers[i])[1:])
			}
		}
		for i, tag := range some {
			if tag == 0 {
				continue
			}
			// All objects are different, so the first free slot is the right one.
			at, _ := bits.Mul64(hashes[i], uint64(n))
			for s.tags[at] != 0 {
				if at++; at == uint64(n) {
					at = 0
				}
			}
			s.tags[at], s.numbers[at] = tag, numbers[i]
		}
		tags, numbers = tags[len(some):], numbers[len(some):]
	}
}

// Lookup returns the location of an object.
func (x *Index) Lookup(id object.ID) (Location, bool) {
	s, at := x.find(id)
	if s == nil {
		return Location{}, false
	}
	return s.location(at), true
}

// find returns the segment of an object and its position there, or nil.
func (x *Index) find(id object.ID) (*segment, uint32) {
	s := x.shard(id)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.used == 0 {
		return nil, 0
	}
	segments := *x.segments.Load()
	at := s.slot(segments, id)
	if s.tags[at] == 0 {
		return nil, 0
	}
	n := s.numbers[at]
	return segments[n/segmentObjects], n % segmentObjects
}

// PackID returns the ID of the pack with an ordinal, even if the pack has been
// removed.
func (x *Index) PackID(ordinal uint32) pack.ID {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.ids[ordinal]
}

// Packs returns the packs in the index, in no particular order.
func (x *Index) Packs() []pack.ID {
	x.mu.RLock()
	defer x.mu.RUnlock()
	out := make([]pack.ID, 0, len(x.ordinals))
	for id := range x.ordinals {
		out = append(out, id)
	}
	return out
}

// Has reports whether a pack is in the index.
func (x *Index) Has(id pack.ID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	_, ok := x.ordinals[id]
	return ok
}

// Ordinal returns the ordinal of a pack that is in the index.
func (x *Index) Ordinal(id pack.ID) (ordinal uint32, ok bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	ordinal, ok = x.ordinals[id]
	return ordinal, ok
}

// Remove removes packs, and all objects that are located in them. It scans the whole
// index once, so remove several packs in one call.
func (x *Index) Remove(ids []pack.ID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	gone := map[uint32]bool{} // numbers of segments
	for _, id := range ids {
		if ord, ok := x.ordinals[id]; ok {
			for _, number := range x.held[ord] {
				gone[number] = true
			}
			delete(x.held, ord)
			delete(x.ordinals, id)
		}
	}
	if len(gone) == 0 {
		return
	}
	segments := *x.segments.Load()
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.Lock()
		used := 0
		for at, tag := range s.tags {
			if tag != 0 && gone[s.numbers[at]/segmentObjects] {
				s.tags[at] = 0
			} else if tag != 0 {
				used++
			}
		}
		if used < s.used {
			s.used = used
			// This also closes the gaps. It leaves room, because a tier's index gets as much as it loses in each round.
			s.resize(segments, min(len(s.tags), max(minSlots, (used*fullDen/fullNum+1)*growNum/growDen)))
		}
		s.mu.Unlock()
	}
	left := slices.Clone(segments)
	for number := range gone {
		left[number] = nil
		x.free = append(x.free, number)
	}
	x.segments.Store(&left)
}

// Drop is like Remove, but keeps the objects that another pack in the index has, too.
func (x *Index) Drop(ids []pack.ID) {
	if !slices.ContainsFunc(ids, x.Has) {
		return
	}
	x.Remove(ids)
	x.mu.Lock()
	defer x.mu.Unlock()
	segments := *x.segments.Load()
	for number, s := range segments {
		if s == nil || !s.shadowed.Load() {
			continue
		}
		wins := func(other uint32) bool { return x.lowest && x.before(x.ids[s.pack], x.ids[other]) }
		for i, id := range s.ids {
			sh := x.shard(id)
			sh.mu.Lock()
			sh.add(segments, id, uint32(number*segmentObjects+i), wins)
			sh.mu.Unlock()
		}
	}
}

// Len returns the number of objects.
func (x *Index) Len() int {
	n := 0
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.RLock()
		n += s.used
		s.mu.RUnlock()
	}
	return n
}

func (x *Index) shard(id object.ID) *shard { return &x.shards[id[0]] }
