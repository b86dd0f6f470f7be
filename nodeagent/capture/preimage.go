package capture

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// slabBytes is how much memory a pool takes from the budget at a time. It is large enough for the
// host to use huge pages, and a multiple of every supported unit.
const slabBytes = chunkBytes

// noSlot ends a list of slots.
const noSlot = -1

// pool stores pre-images: the content that units had at the cut, saved before the guest wrote to
// them. The slots of a chunk form a list, linked by index, so that taking a slot does not allocate
// memory. A chunk that is saved whole takes a slab instead; see whole.go.
//
// Concurrency: safe for use by several goroutines. Only the holder of a chunk's lock may access the
// bytes and links of the chunk's slots.
type pool struct {
	budget *Budget // immutable
	unit   int64   // size of a slot, in bytes; immutable

	recycles bool // close leaves some slabs to the next pool; set before the cut

	mu    sync.Mutex
	all   []*slab  // only grows until close; guarded by mu
	spare []*slab  // slabs that no chunk has, and that are not divided into slots; guarded by mu
	slabs [][]byte // memory of the slots; only grows until close; guarded by mu
	slots []slot   // guarded by mu
	free  int32    // first free slot, or noSlot; guarded by mu
	used  int64    // bytes in use; guarded by mu
	peak  int64    // largest value of used so far; guarded by mu
	shut  bool     // the pool is closed; guarded by mu
}

// slot is the list entry of a pre-image.
type slot struct {
	next int32 // next slot of the same chunk or of the free list, or noSlot
	unit int32 // index of the unit in its chunk
}

func newPool(b *Budget, unit int64) *pool { return &pool{budget: b, unit: unit, free: noSlot} }

// warm grows the pool to size bytes, but beyond its first slab only within the first half of the budget. Other guests
// need the rest: QEMU may write to memory before it reports that its guest runs again, which is before any sweep.
//
// Preconditions: no cut uses the pool yet.
func (p *pool) warm(size int64) {
	for int64(len(p.all))*slabBytes < size {
		floor := p.budget.size / 2
		if len(p.all) == 0 {
			floor = 0
		}
		if !p.warmSlab(floor) {
			return
		}
	}
}

// warmSlab adds a slab if the budget then has floor bytes left, and populates it. The first write to a new page
// costs several times as much as copying the page.
//
// Preconditions: no cut uses the pool yet.
func (p *pool) warmSlab(floor int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.grow(floor) {
		return false
	}
	// Kernels before 5.14 do not support this. The first faults are then slower.
	_ = unix.Madvise(p.spare[len(p.spare)-1].bytes, unix.MADV_POPULATE_WRITE)
	return true
}

// grow adds a spare slab if the budget then has floor bytes left.
//
// Preconditions: mu is held.
func (p *pool) grow(floor int64) bool {
	if p.shut || !p.budget.takeAbove(slabBytes, floor) {
		return false
	}
	bytes, err := p.budget.newSlab()
	if err != nil {
		p.budget.give(slabBytes)
		return false
	}
	s := &slab{bytes: bytes}
	p.all, p.spare = append(p.all, s), append(p.spare, s)
	return true
}

// recycledSlabs is how many slabs a node keeps between frequent cuts, beyond its budget. Clearing a new one takes
// longer than the pause.
const recycledSlabs = 8

func (b *Budget) newSlab() ([]byte, error) {
	select {
	case bytes := <-b.recycled:
		return bytes, nil
	default:
		return mapAnonymous(slabBytes)
	}
}

func (b *Budget) recycle(bytes []byte) (kept bool) {
	select {
	case b.recycled <- bytes:
		return true
	default:
		return false
	}
}

// pop removes a spare slab, or returns nil if there is no more memory.
//
// Preconditions: mu is held.
func (p *pool) pop() *slab {
	if len(p.spare) == 0 && !p.grow(0) {
		return nil
	}
	s := p.spare[len(p.spare)-1]
	p.spare = p.spare[:len(p.spare)-1]
	return s
}

// divide turns a slab into free slots. It returns false if there is no more memory.
//
// Preconditions: mu is held.
func (p *pool) divide() bool {
	s := p.pop()
	if s == nil {
		return false
	}
	first := int32(len(p.slots))
	p.slabs = append(p.slabs, s.bytes)
	for i := range int32(slabBytes / p.unit) {
		p.slots = append(p.slots, slot{next: p.free})
		p.free = first + i
	}
	return true
}

// takeSlab takes a slab, or returns nil if the budget is used up. Unless it is certain that the guest will write to
// the whole chunk, it leaves the spared part of the budget alone.
func (p *pool) takeSlab(certain bool) *slab {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !certain && p.budget.Free()+int64(len(p.spare)-1)*slabBytes < p.budget.spared() {
		return nil
	}
	s := p.pop()
	if s != nil {
		p.used += slabBytes
		p.peak = max(p.peak, p.used)
	}
	return s
}

// putSlab frees a slab.
func (p *pool) putSlab(s *slab) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, s)
	p.used -= slabBytes
}

// take takes a slot for a unit and links it in front of the list that begins with head. It returns
// the slot's index and its bytes, or false if the budget is used up.
func (p *pool) take(unit int, head int32) (int32, []byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free == noSlot && !p.divide() {
		return noSlot, nil, false
	}
	i := p.free
	p.free = p.slots[i].next
	p.slots[i] = slot{next: head, unit: int32(unit)}
	p.used += p.unit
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
	p.used -= p.unit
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
	return p.peak
}

// close frees all memory. No slot may be in use.
func (p *pool) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var first error
	for _, s := range p.all {
		if p.recycles && p.budget.recycle(s.bytes) {
			continue
		}
		if err := unix.Munmap(s.bytes); err != nil && first == nil {
			first = fmt.Errorf("free pre-images: %w", err)
		}
	}
	p.budget.give(int64(len(p.all)) * slabBytes)
	p.all, p.spare, p.slabs, p.slots, p.free, p.shut = nil, nil, nil, nil, noSlot, true
	return first
}
