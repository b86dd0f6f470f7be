package capture

import (
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/spill"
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

	mu     sync.Mutex
	spare  [][]byte       // slabs that warm has prepared; guarded by mu
	wholes map[*slab]bool // slabs that chunks have; guarded by mu
	slabs  [][]byte       // memory of the slots; only grows until close; guarded by mu
	slots  []slot         // guarded by mu
	free   int32          // first free slot, or noSlot; guarded by mu
	used   int64          // bytes in use; guarded by mu
	peak   int64          // largest value of used so far; guarded by mu
	shut   bool           // the pool is closed; guarded by mu

	overdraws atomic.Bool // see Snapshot.Overdraw
}

// slot is the list entry of a pre-image.
type slot struct {
	next int32 // next slot of the same chunk or of the free list, or noSlot
	unit int32 // index of the unit in its chunk
}

func newPool(b *Budget, unit int64) *pool {
	return &pool{budget: b, unit: unit, free: noSlot, wholes: map[*slab]bool{}}
}

// warm grows the pool to size bytes, but beyond its first slab only within the first half of the budget. Other guests
// need the rest: QEMU may write to memory before it reports that its guest runs again, which is before any sweep.
//
// Preconditions: no cut uses the pool yet.
func (p *pool) warm(size int64) {
	for int64(len(p.spare))*slabBytes < size {
		floor := p.budget.size / 2
		if len(p.spare) == 0 {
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
	bytes := p.budget.takeSlab(floor)
	if bytes == nil {
		return false
	}
	// Kernels before 5.14 do not support this. The first faults are then slower.
	_ = unix.Madvise(bytes, unix.MADV_POPULATE_WRITE)
	p.spare = append(p.spare, bytes)
	return true
}

// pop returns a spare slab, or else one of the budget if that then has floor bytes left, or else nil.
//
// Preconditions: mu is held.
func (p *pool) pop(floor int64) []byte {
	last := len(p.spare) - 1
	switch {
	case p.shut:
		return nil
	case last < 0 && p.overdraws.Load():
		return p.budget.takeSlab(noFloor)
	case last < 0:
		return p.budget.takeSlab(floor)
	}
	bytes := p.spare[last]
	p.spare = p.spare[:last]
	return bytes
}

// divide turns a slab into free slots. It returns false if there is no more memory. Slots cannot be spilled, so they
// leave the slabs alone with which that goes on.
//
// Preconditions: mu is held.
func (p *pool) divide() bool {
	bytes := p.pop(p.budget.spiller.reserve())
	if bytes == nil {
		return false
	}
	first := int32(len(p.slots))
	p.slabs = append(p.slabs, bytes)
	for i := range int32(slabBytes / p.unit) {
		p.slots = append(p.slots, slot{next: p.free})
		p.free = first + i
	}
	return true
}

// takeSlab takes a slab, or returns nil if the budget is used up. Unless it is certain that the guest will write to
// the whole chunk, it leaves a part of the budget alone.
func (p *pool) takeSlab(certain bool) *slab {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !certain && p.budget.Free()+int64(len(p.spare)-1)*slabBytes < p.budget.guessFloor() {
		return nil
	}
	bytes := p.popWhole(certain)
	if bytes == nil {
		return nil
	}
	s := &slab{bytes: bytes}
	p.wholes[s] = true
	p.used += slabBytes
	p.peak = max(p.peak, p.used)
	return s
}

// popWhole is pop for a chunk. If the budget is used up by memory that cannot be spilled, the node gets one slab more.
// Otherwise writers would wait for the repository although the disk is idle.
//
// Preconditions: mu is held.
func (p *pool) popWhole(certain bool) []byte {
	b := p.budget
	bytes := p.pop(0)
	if bytes != nil {
		b.wholes.Add(1)
	} else if certain && b.Spills() && b.wholes.CompareAndSwap(0, 1) {
		if bytes = p.pop(noFloor); bytes == nil {
			b.wholes.Add(-1)
		}
	}
	return bytes
}

// giveWhole undoes popWhole.
func (p *pool) giveWhole(s *slab) {
	p.budget.giveSlab(s.bytes)
	p.budget.wholes.Add(-1)
}

// isOnLastSlab reports whether the pool has no slots, and memory for them only in one spare slab; see warm.
func (p *pool) isOnLastSlab() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) == 1 && p.free == noSlot && p.budget.Free() < slabBytes
}

// putSlab frees a slab. If it was the last one, no spill is under way that would admit the writers that wait.
func (p *pool) putSlab(s *slab) {
	p.mu.Lock()
	p.drop(s)
	p.mu.Unlock()
	if p.budget.wholes.Load() == 0 {
		p.budget.spiller.noteBlocked()
	}
}

// drop is putSlab for a caller that holds mu.
func (p *pool) drop(s *slab) {
	delete(p.wholes, s)
	if s.piece != nil {
		s.freePiece()
		return
	}
	if p.used -= slabBytes; !s.lent {
		p.giveWhole(s)
	}
}

// lend keeps the memory of a slab from being used again until takeBack, even beyond close.
func (p *pool) lend(s *slab) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.lent = true
}

// takeBack ends lend. If piece is not nil, it takes the place of the slab's memory.
//
// Preconditions: with a piece, the slab's chunk is locked and still has it.
func (p *pool) takeBack(s *slab, piece *spill.Piece) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.lent = false; piece != nil || !p.wholes[s] {
		p.giveWhole(s)
	}
	if piece != nil {
		s.bytes, s.piece = nil, piece
		p.used -= slabBytes
	}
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
func (p *pool) close() {
	defer p.budget.offerIdle()
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.wholes {
		p.drop(s)
	}
	for _, bytes := range append(p.spare, p.slabs...) {
		p.budget.giveSlab(bytes)
	}
	p.spare, p.slabs, p.slots, p.free, p.shut = nil, nil, nil, noSlot, true
}
