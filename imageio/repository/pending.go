package repository

import (
	"encoding/binary"
	"sync"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// pendingSet holds the objects that a Writer stores in packs which are not finalised yet.
// Together with the index, it makes sure that only one worker stores an object if several
// find it at the same time. It holds the hashes of a few packs.
//
// Concurrency: safe for use by several goroutines.
type pendingSet struct {
	shards [pendingShards]pendingShard
}

// pendingShards is the number of locks, chosen by the first byte of a hash.
const pendingShards = 256

// pendingShard is a hash table with linear probing. A search misses the processor's cache about twice, and that of a
// map five times: the pages that pass through the cache leave nothing else in it.
type pendingShard struct {
	mu    sync.Mutex
	slots []pendingSlot // guarded by mu; their number is 0 or a power of two
	used  int           // guarded by mu
	_     [24]byte      // keeps each lock in a cache line of its own
}

type pendingSlot struct {
	id  object.ID
	run *pendingRun // nil: the slot is free
}

// home returns the slot at which the search for an object begins. The first byte of its hash has chosen the shard.
func (s *pendingShard) home(id object.ID) int {
	return int(binary.LittleEndian.Uint32(id[1:])) & (len(s.slots) - 1)
}

// find returns the slot of an object, or the free one where it belongs.
func (s *pendingShard) find(id object.ID) int {
	i := s.home(id)
	for s.slots[i].run != nil && s.slots[i].id != id {
		i = (i + 1) & (len(s.slots) - 1)
	}
	return i
}

// makeRoom makes sure that a quarter of the slots is free after one more object.
func (s *pendingShard) makeRoom() {
	if 4*(s.used+1) <= 3*len(s.slots) {
		return
	}
	old := s.slots
	s.slots = make([]pendingSlot, max(8, 2*len(old)))
	for _, slot := range old {
		if slot.run != nil {
			s.slots[s.find(slot.id)] = slot
		}
	}
}

// remove removes an object, if it is there. It closes the gap, at which later searches would end.
func (s *pendingShard) remove(id object.ID) {
	if s.used == 0 {
		return
	}
	gap, mask := s.find(id), len(s.slots)-1
	if s.slots[gap].run == nil {
		return
	}
	for i := (gap + 1) & mask; s.slots[i].run != nil; i = (i + 1) & mask {
		if (i-s.home(s.slots[i].id))&mask >= (i-gap)&mask { // its search passes the gap
			s.slots[gap], gap = s.slots[i], i
		}
	}
	s.slots[gap] = pendingSlot{}
	s.used--
}

// pendingRun is a run that has no pack yet, or whose pack is not finalised. It stays valid
// after that, so that images which refer to it can find out later which pack it went to.
type pendingRun struct {
	pack pack.ID // guarded by Writer.mu; set when the run is appended
}

// take reports whether the caller must store the object in run. If not, at is the run that
// another worker stores it in, or nil if a finalised pack has it, which ordinal names.
//
// take looks in the index while it holds the lock: finalise adds objects to the index
// before it removes them here, so each object is always in one of the two.
func (p *pendingSet) take(
	id object.ID, run *pendingRun, lookUp func(object.ID) (index.Location, bool),
) (store bool, at *pendingRun, ordinal uint32) {
	s := &p.shards[id[0]]
	s.mu.Lock()
	defer s.mu.Unlock()
	if loc, known := lookUp(id); known {
		return false, nil, loc.Pack
	}
	s.makeRoom()
	slot := &s.slots[s.find(id)]
	if slot.run != nil {
		return false, slot.run, 0
	}
	*slot = pendingSlot{id, run}
	s.used++
	return true, run, 0
}

func (p *pendingSet) remove(objects []pack.Object) {
	for i := range objects {
		id := objects[i].ID
		s := &p.shards[id[0]]
		s.mu.Lock()
		s.remove(id)
		s.mu.Unlock()
	}
}
