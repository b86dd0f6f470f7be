package rootfs

import (
	"fmt"
	"iter"
	"math"
	"slices"
)

const (
	// slightBytes is the size up to which no image is worth packing.
	slightBytes = 16 << 20
	// pieceNames is how many names end a piece.
	pieceNames = 10_000
	// reachBytes is how far before the last inode another may go into a gap.
	reachBytes = 16 * blockBytes
)

// layout says where inodes go, and the data that is not among the contents. Both follow the contents, in pieces. Each
// piece has some directories, each followed by its files. It begins with the blocks of their data.
//
// The aligned layout leaves all regular files among the contents. It has oddities, which cost little and must stay,
// because it is that of the edition First: each piece begins with an unused directory that lists its others, and each
// name of a directory or of an earlier file has an unused inode.
//
// A packed layout has one piece, which has the small files, too. Those up to inlineBytes follow their inodes. That
// saves their padding, but checkpoints must store their pages.
type layout struct {
	*survey
	packed      bool
	inlineBytes int64
}

// choose returns the layout that packs least, among those that take at most twice the payload. If there is none,
// because inodes and entries alone take more, it returns the smallest.
func (s *survey) choose(e Edition) layout {
	best := layout{survey: s}
	if e == First {
		return best
	}
	least, enough := best.diskBytes(), max(2*s.payload, slightBytes)
	for _, inline := range []int64{0, 64, 128, 256, 512, 1024, 1536, 2048, blockBytes} {
		if least <= enough {
			break
		}
		l := layout{s, true, inline}
		if size := l.diskBytes(); size < least {
			best, least = l, size
		}
	}
	return best
}

// diskBytes returns what the image would take on a file system that has holes.
func (l layout) diskBytes() int64 {
	size, end := int64(blockBytes), int64(blockBytes)
	for e := range l.live {
		if !l.packed || e.size >= blockBytes {
			size += e.end() - e.offset
		}
		if gap := e.offset - end; !l.packed && !isHole(gap) {
			size += gap
		}
		end = e.end()
	}
	for piece := range l.pieces {
		size += l.measure(piece).bytes()
	}
	return size
}

func (l layout) pieces(yield func([]nodeID) bool) {
	for rest := l.directories; len(rest) > 0; {
		n := 0
		for names := 0; n < len(rest) && (l.packed || names < pieceNames); n++ {
			names++
			for range l.children(rest[n]) {
				names++
			}
		}
		if !yield(rest[:n]) {
			return
		}
		rest = rest[n:]
	}
}

// index lists the unused directory of a piece.
func (l layout) index(piece []nodeID) iter.Seq[entry] {
	return func(yield func(entry) bool) {
		more := yield(entry{[]byte("."), 0, directory}) && yield(entry{[]byte(".."), 0, directory})
		for i := 0; more && i < len(piece); i++ {
			more = yield(entry{fmt.Appendf(nil, "%05d", i), l.fileOf(piece[i]).number, directory})
		}
	}
}

// item is an inode with the data that goes with it.
type item struct {
	id             nodeID // none if it is unused; it is then the index if it has data
	compact        bool
	attributeBytes int64
	dataBytes      int64
	mayInline      bool
}

func (it item) inodeBytes() int64 {
	if it.compact {
		return compactBytes
	}
	return extendedBytes
}

func (l layout) item(id nodeID) item {
	f := l.fileOf(id)
	it := item{id: id, attributeBytes: int64(f.attributeBytes)}
	it.compact = (l.packed && f.atUsual || !l.packed && f.atZero) &&
		f.smallIDs && f.names <= math.MaxUint16 && f.size <= math.MaxUint32
	if l.at(id).kind != regular {
		it.dataBytes, it.mayInline = f.size, true
	} else if l.packed && f.size < blockBytes {
		it.dataBytes, it.mayInline = f.size, f.size <= l.inlineBytes
	}
	return it
}

func (l layout) items(piece []nodeID, visit func(item)) {
	if !l.packed {
		visit(item{compact: true, dataBytes: l.list(l.index(piece), func(int64, []byte) {}), mayInline: true})
	}
	for _, dir := range piece {
		visit(l.item(dir))
		for id := range l.children(dir) {
			if l.at(id).kind != directory && l.fileOf(id).first == id {
				visit(l.item(id))
			} else if !l.packed {
				visit(item{compact: true})
			}
		}
	}
}

// spot is where an item is: its inode among those of its piece, and its data among the blocks unless that is inline.
type spot struct {
	inodeAt, dataAt int64
	inline          bool
}

// cursor gives the items of a piece their spots.
type cursor struct {
	packed              bool
	inodesEnd, blockEnd int64
	gaps                []int64 // each lasts to the end of its block
}

func (l layout) cursor() *cursor {
	if l.packed {
		return &cursor{packed: true, inodesEnd: slotBytes} // readdir in older C libraries skips the number 0
	}
	return &cursor{}
}

// measure returns a cursor at the end of a piece.
func (l layout) measure(piece []nodeID) *cursor {
	c := l.cursor()
	l.items(piece, func(it item) { c.place(it) })
	return c
}

func (c *cursor) bytes() int64 { return c.blockEnd + roundUp(c.inodesEnd, blockBytes) }

// fits reports whether some bytes end in the block in which they begin. Inodes do, and so must inline data.
func fits(at, bytes int64) bool { return at%blockBytes+bytes <= blockBytes }

func (c *cursor) place(it item) (s spot) {
	if !fits(c.inodesEnd, it.inodeBytes()) {
		c.inodesEnd = roundUp(c.inodesEnd, blockBytes)
	}
	bytes := it.inodeBytes() + it.attributeBytes
	s.inline = it.mayInline && it.dataBytes > 0 &&
		(fits(c.inodesEnd, bytes+it.dataBytes) || c.packed && fits(0, bytes+it.dataBytes))
	if s.inline {
		bytes += it.dataBytes
	} else {
		s.dataAt, c.blockEnd = c.blockEnd, c.blockEnd+roundUp(it.dataBytes, blockBytes)
	}
	bytes = roundUp(bytes, slotBytes)
	c.gaps = slices.DeleteFunc(c.gaps, func(at int64) bool { return at%blockBytes == 0 || at < c.inodesEnd-reachBytes })
	if i := slices.IndexFunc(c.gaps, func(at int64) bool { return fits(at, bytes) }); i >= 0 {
		s.inodeAt, c.gaps[i] = c.gaps[i], c.gaps[i]+bytes
		return s
	}
	if s.inline && !fits(c.inodesEnd, bytes) {
		c.gaps, c.inodesEnd = append(c.gaps, c.inodesEnd), roundUp(c.inodesEnd, blockBytes)
	}
	s.inodeAt, c.inodesEnd = c.inodesEnd, c.inodesEnd+bytes
	return s
}
