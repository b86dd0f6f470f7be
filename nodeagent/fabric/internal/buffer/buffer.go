// Package buffer reuses the memory of frames, which is cheaper than to clear new memory and collect the old.
//
// A Buffer has one owner: the entry of a queue for which it was taken. The owner ends that in one of two ways. It calls
// Put when nobody else can have seen the bytes. Otherwise it forgets the Buffer, whose bytes then never change again
// and are left to the garbage collector. Forgetting is always safe.
package buffer

import (
	"math/bits"
	"sync"
)

// Max is the length of the longest Buffer.
const Max = 1 << 17

// Sizes are rounded up to classes. There are 1<<fineness of them for each power of two, so at most an eighth is unused,
// as in Go's allocator.
const (
	fineness   = 3
	finestStep = 4 // in bits
	classes    = (17-fineness-finestStep)<<fineness + 1<<fineness
)

// classOf returns the class for n bytes, and its capacity.
func classOf(n int) (class, capacity int) {
	shift := max(bits.Len(uint(n-1))-1-fineness, finestStep)
	steps := (n - 1) >> shift
	return (shift-finestStep)<<fineness + steps, (steps + 1) << shift
}

// Buffer is memory from a Pool.
type Buffer struct{ Bytes []byte }

// Pool keeps unused buffers until the garbage collector takes them. Each queue has its own, so memory never passes
// from one cluster to another. The zero value is ready to use.
//
// Concurrency: safe for use by several goroutines.
type Pool struct{ classes [classes]sync.Pool }

// Get returns a buffer of n bytes with any contents.
//
// Preconditions: 0 < n <= Max.
func (p *Pool) Get(n int) *Buffer {
	class, capacity := classOf(n)
	b, ok := p.classes[class].Get().(*Buffer)
	if !ok {
		return &Buffer{Bytes: make([]byte, n, capacity)}
	}
	b.Bytes = b.Bytes[:n]
	return b
}

// Put poisons a buffer and takes it back. It ignores nil.
func (p *Pool) Put(b *Buffer) {
	if b == nil {
		return
	}
	Poison(b.Bytes)
	class, _ := classOf(len(b.Bytes))
	p.classes[class].Put(b)
}

// Poison overwrites the headers in memory that is about to be reused. Code that has wrongly kept it then fails every
// test at once, instead of sending an older or a newer frame now and then. One cache line costs too little to switch
// this off.
func Poison(b []byte) {
	const line = "poison! poison! poison! poison! poison! poison! poison! poison! "
	copy(b, line)
}
