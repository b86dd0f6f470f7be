// Package overlap counts the pages of memory that are also on disks, in bounded memory and whichever
// of the two is read first. The count is for reports; no stored byte depends on it.
//
// It is exact for up to 1 GiB on each side. Beyond that, both sides keep only pages whose hashes end
// in enough zero bits. They thus choose the same pages, and the count is scaled up.
package overlap

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"sync"

	"fermata/imageio/object"
)

// maxKeys bounds the keys of a Sample to 2 MiB.
const maxKeys = 1 << 18

// Sample is a sample of pages, in groups. The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type Sample struct {
	mu     sync.Mutex
	groups map[object.ID][]uint64 // guarded by mu; the first eight bytes of the chosen hashes
	keys   int                    // guarded by mu; in all groups
	shift  int                    // guarded by mu; one page in 2^shift is chosen
	added  int64                  // guarded by mu; pages, whether chosen or not
}

// Add adds pages to a group, such as a leaf or an image. It ignores pages of zeros.
func (s *Sample) Add(group object.ID, pages []object.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.groups == nil {
		s.groups = map[object.ID][]uint64{}
	}
	keys := s.groups[group]
	for _, id := range pages {
		if id.IsZero() {
			continue
		}
		s.added++
		if key := binary.LittleEndian.Uint64(id[:]); chosen(key, s.shift) {
			keys = append(keys, key)
			s.keys++
		}
	}
	s.groups[group] = keys
	for s.keys > maxKeys {
		s.shift, s.keys = s.shift+1, 0
		for group, keys := range s.groups {
			s.groups[group] = slices.Clone(slices.DeleteFunc(keys, func(key uint64) bool { return !chosen(key, s.shift) }))
			s.keys += len(s.groups[group])
		}
	}
}

func chosen(key uint64, shift int) bool { return bits.TrailingZeros64(key) >= shift }

// Has reports whether a group was added.
func (s *Sample) Has(group object.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.groups[group]
	return ok
}

// Keep forgets all other groups, and returns the pages of these.
func (s *Sample) Keep(groups map[object.ID]bool) Set {
	s.mu.Lock()
	defer s.mu.Unlock()
	set := Set{make(map[uint64]struct{}, s.keys), s.shift}
	for group, keys := range s.groups {
		if !groups[group] {
			delete(s.groups, group)
			s.keys -= len(keys)
			continue
		}
		for _, key := range keys {
			set.keys[key] = struct{}{}
		}
	}
	return set
}

// Set is a sample of distinct pages. It is immutable.
type Set struct {
	keys  map[uint64]struct{}
	shift int
}

// In returns how many of the added pages are in set. A page counts as often as it was added.
func (s *Sample) In(set Set) (pages int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, keys := range s.groups {
		for _, key := range keys {
			if _, ok := set.keys[key]; ok {
				pages++
			}
		}
	}
	return min(pages<<max(s.shift, set.shift), s.added)
}
