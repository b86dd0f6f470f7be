package capture

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// slabBytes is how much memory a pool takes from the budget at a time. It is large enough for the
// host to use huge pages, and a multiple of every supported unit.
const slabBytes = 2 << 20

// noSlot ends a list of slots.
const noSlot = -1

// pool stores pre-images: the content that units had at the cut, saved before the guest wrote to
// them. The slots of a chunk form a list, linked by index, so that taking a slot does not allocate
// memory.
//
// Concurrency: safe for use by several goroutines. Only the holder of a chunk's lock may access the
// bytes and links of the chunk's slots.
type pool struct {
	budget *Budget // immutable
	unit   int64   // size of a slot, in bytes; immutable

	mu    sync.Mutex
	slabs [][]byte // memory of the slots; only grows until close; guarded by mu
	slots []slot   // guarded by mu
	free  int32    // first free slot, or noSlot; guarded by mu
	used  int64    // number of slots in use; guarded by mu
	peak  int64    // largest value of used so far; guarded by mu
	shut  bool     // the pool is closed; guarded by mu
}

// slot is the list entry of a pre-image.
type slot struct {
	next int32 // next slot of the same chunk or of the free list, or noSlot
	unit int32 // index of the unit in its chunk
}

func newPool(b *Budget, unit int64) *pool { return &pool{budget: b, unit: unit, free: noSlot} }

// warm grows the pool to size bytes, or as far as the budget allows, and populates the memory. The
// first write to a new page costs several times as much as copying the page.
//
// Preconditions: no cut uses the pool yet.
func (p *pool) warm(size int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for int64(len(p.slabs))*slabBytes < size && p.grow() {
		// Kernels before 5.14 do not support this. The first faults are then slower.
		_ = unix.Madvise(p.slabs[len(p.slabs)-1], unix.MADV_POPULATE_WRITE)
	}
}

// grow adds a slab. It returns false if there is no more memory.
//
// Preconditions: mu is held.
func (p *pool) grow() bool {
	if p.shut || !p.budget.take(slabBytes) {
		return false
	}
	slab, err := mapAnonymous(slabBytes)
	if err != nil {
		p.budget.give(slabBytes)
		return false
	}
	first := int32(len(p.slots))
	p.slabs = append(p.slabs, slab)
	for i := range int32(slabBytes / p.unit) {
		p.slots = append(p.slots, slot{next: p.free})
		p.free = first + i
	}
	return true
}

// take takes a slot for a unit and links it in front of the list that begins with head. It returns
// the slot's index and its bytes, or false if the budget is used up.
func (p *pool) take(unit int, head int32) (int32, []byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free == noSlot && !p.grow() {
		return noSlot, nil, false
	}
	i := p.free
	p.free = p.slots[i].next
	p.slots[i] = slot{next: head, unit: int32(unit)}
	p.used++
	p.peak = max(p.peak, p.used)
	return i, p.bytes(i), true
}

// at returns slot i, which must be in use, and its bytes.
func (p *pool) at(i int32) (slot, []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.slots[i], p.bytes(i)
}

// relink makes next the successor of slot i.
func (p *pool) relink(i, next int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slots[i].next = next
}

// put frees a slot.
func (p *pool) put(i int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slots[i] = slot{next: p.free}
	p.free = i
	p.used--
}

// bytes returns the bytes of slot i.
//
// Preconditions: mu is held.
func (p *pool) bytes(i int32) []byte {
	perSlab := slabBytes / p.unit
	off := int64(i) % perSlab * p.unit
	return p.slabs[int64(i)/perSlab][off : off+p.unit : off+p.unit]
}

// peakBytes returns the largest size that all pre-images together have had, in bytes.
func (p *pool) peakBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peak * p.unit
}

// close frees all memory. No slot may be in use.
func (p *pool) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var first error
	for _, slab := range p.slabs {
		if err := unix.Munmap(slab); err != nil && first == nil {
			first = fmt.Errorf("free pre-images: %w", err)
		}
	}
	p.budget.give(int64(len(p.slabs)) * slabBytes)
	p.slabs, p.slots, p.free, p.shut = nil, nil, noSlot, true
	return first
}
