package capture

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// ErrOverBudget means that a copy does not fit into the Budget.
var ErrOverBudget = errors.New("memory budget of captures is used up")

// Budget bounds the memory that all captures of a node take together, in bytes. Only Snapshot.Overdraw and
// pool.popWhole exceed it.
//
// It keeps the slabs that are not in use, because the first write to a new page costs several times as much as
// copying the page. Between rounds, the kernel may take their pages whenever it needs memory.
//
// Concurrency: safe for use by several goroutines.
type Budget struct {
	size    int64    // immutable
	spiller *spiller // nil: nothing is spilled; see SpillTo

	wholes atomic.Int64 // number of slabs in memory that chunks have; only these can be spilled

	mu      sync.Mutex
	free    int64      // negative while it is overdrawn; guarded by mu
	idle    int64      // number of slabs in the two stacks, which count as free; guarded by mu
	warm    *slabStack // guarded by mu
	offered *slabStack // to the kernel; guarded by mu
}

type slabStack struct {
	top   []byte
	below *slabStack
}

// NewBudget returns a budget of n bytes.
func NewBudget(n int64) *Budget { return &Budget{size: n, free: n} }

// spared returns the part of the budget that is not spent on guesses, but left for pages that guests do write to.
func (b *Budget) spared() int64 { return b.size / 4 }

// guessFloor is spared for a cut that lasts. With a disk, it lies below what the spiller keeps free, or nothing would
// be copied ahead once the budget is used up.
func (b *Budget) guessFloor() int64 {
	if reserve := b.spiller.reserve(); reserve > 0 {
		return reserve / 2
	}
	return b.spared()
}

// Free returns how much memory is left, in bytes.
func (b *Budget) Free() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return max(b.free, 0)
}

// take takes n bytes for memory that the caller maps.
func (b *Budget) take(n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n > b.free {
		return false
	}
	for b.free -= n; b.idle*slabBytes > b.free; {
		unmapSlab(b.popIdle())
	}
	return true
}

func (b *Budget) give(n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free += n
}

// noFloor lets takeSlab overdraw the budget.
const noFloor = math.MinInt64 / 2

// takeSlab returns slabBytes with any content if at least floor bytes are left afterwards, and otherwise nil.
func (b *Budget) takeSlab(floor int64) (bytes []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case slabBytes > b.free-floor:
	case b.idle > 0:
		bytes = b.popIdle()
	default:
		bytes = mapSlab()
	}
	b.free -= int64(len(bytes))
	return bytes
}

// popIdle removes a slab, a warm one if possible. The caller holds mu.
func (b *Budget) popIdle() (bytes []byte) {
	if b.idle--; b.warm != nil {
		bytes, b.warm = b.warm.top, b.warm.below
	} else {
		bytes, b.offered = b.offered.top, b.offered.below
	}
	return bytes
}

func (b *Budget) giveSlab(bytes []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.warm, b.idle, b.free = &slabStack{bytes, b.warm}, b.idle+1, b.free+slabBytes
}

// offerIdle lets the kernel take the pages of idle slabs, until they are written to again (MADV_FREE in madvise(2)).
func (b *Budget) offerIdle() {
	for more := true; more; {
		b.mu.Lock()
		if more = b.warm != nil; more {
			_ = unix.Madvise(b.warm.top, unix.MADV_FREE) // otherwise they stay, within the budget
			b.warm, b.offered = b.warm.below, &slabStack{b.warm.top, b.offered}
		}
		b.mu.Unlock()
	}
}
