package capture

import (
	"iter"
	"math/bits"
)

// bitmap is a set of the units of one chunk. The zero value is empty.
type bitmap [maxUnits / 64]uint64

func (b *bitmap) has(i int) bool { return b[i/64]&(1<<(i%64)) != 0 }

func (b *bitmap) set(i int) { b[i/64] |= 1 << (i % 64) }

// add adds n units to the set, beginning with first.
func (b *bitmap) add(first, n int) {
	for i := first; i < first+n; i++ {
		b.set(i)
	}
}

func (b *bitmap) remove(first, n int) {
	for i := first; i < first+n; i++ {
		b[i/64] &^= 1 << (i % 64)
	}
}

func (b *bitmap) empty() bool { return *b == bitmap{} }

func (b *bitmap) count() int {
	n := 0
	for _, w := range b {
		n += bits.OnesCount64(w)
	}
	return n
}

// runs yields the first unit and the length of each run of set units, in ascending order. The
// caller may remove the units of the current run.
func (b *bitmap) runs() iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		for i := 0; i < maxUnits; {
			word := b[i/64] >> (i % 64)
			if word == 0 {
				i = (i/64 + 1) * 64
				continue
			}
			i += bits.TrailingZeros64(word)
			n := 0
			for i+n < maxUnits && b.has(i+n) {
				n++
			}
			if !yield(i, n) {
				return
			}
			i += n
		}
	}
}
