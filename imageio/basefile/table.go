package basefile

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"

	"fermata/imageio/object"
)

const (
	// PartPages is the number of pages in a part of a file: 64 MiB. The repository keeps the hashes
	// of a part, up to 544 KiB, only while a checkpoint refers to it.
	PartPages = 1 << 14
	// PageCost is the memory that a Table needs for a page, in bytes.
	PageCost = 40
	// maxParts lets the place of a page fit into a slot of a Table. That is almost 16 TiB.
	maxParts = 1<<32/PartPages - 1
)

// Part lists the whole pages in one part of a file, except those of zeros. It is immutable.
type Part struct {
	Number uint32
	IDs    []object.ID
	Pages  []uint16 // position of each page in the part, ascending
}

// Offset returns where page IDs[i] is in the file.
func (p Part) Offset(i int) int64 {
	return (int64(p.Number)*PartPages + int64(p.Pages[i])) * object.PageBytes
}

// Table finds pages in some or all parts of a file. It is immutable.
type Table struct {
	Parts []Part
	// slots is a hash table with open addressing, two thirds full. A slot is 0 if it is free, and
	// otherwise 1 + PartPages × index in Parts + index in IDs.
	slots []uint32
}

// NewTable returns the table of parts.
func NewTable(parts []Part) *Table {
	t := &Table{Parts: parts[:min(len(parts), maxParts)]}
	t.slots = make([]uint32, t.Bytes()/PageCost*3/2+1)
	for n, p := range t.Parts {
		for i, id := range p.IDs {
			if slot := t.slot(id); *slot == 0 {
				*slot = uint32(1 + n*PartPages + i)
			}
		}
	}
	return t
}

// Bytes returns the memory that t needs.
func (t *Table) Bytes() (sum int64) {
	for _, p := range t.Parts {
		sum += int64(len(p.IDs)) * PageCost
	}
	return sum
}

// Find returns the index in Parts of the first part that contains a page.
func (t *Table) Find(id object.ID) (part int, ok bool) {
	slot := *t.slot(id)
	return int((slot - 1) / PartPages), slot != 0
}

// slot returns the slot of id, or the free slot where it belongs.
func (t *Table) slot(id object.ID) *uint32 {
	i, _ := bits.Mul64(binary.LittleEndian.Uint64(id[:]), uint64(len(t.slots)))
	for ; ; i = (i + 1) % uint64(len(t.slots)) {
		if s := t.slots[i]; s == 0 || t.Parts[(s-1)/PartPages].IDs[(s-1)%PartPages] == id {
			return &t.slots[i]
		}
	}
}

// Scanner makes the Table of a file from its bytes. It need not know the format of an image: a raw
// file has the guest's blocks at multiples of 4 KiB, and so has qcow2 unless it is compressed.
//
// Concurrency: one goroutine at a time.
type Scanner struct {
	// Reserve asks for the memory of one more part. Once it refuses, the Scanner ignores the rest
	// of the file.
	Reserve func(bytes int64) bool

	parts   []Part
	open    Part
	next    int      // position of the next page in open
	pending [][]byte // pages of open that have no ids yet
	refused bool
}

// Add adds the next piece of the file. All pieces but the last consist of whole pages.
func (s *Scanner) Add(piece []byte) {
	var zeros [object.PageBytes]byte
	for ; len(piece) >= object.PageBytes && !s.refused; piece = piece[object.PageBytes:] {
		if page := piece[:object.PageBytes]; !bytes.Equal(page, zeros[:]) {
			s.pending, s.open.Pages = append(s.pending, page), append(s.open.Pages, uint16(s.next))
		}
		if s.next++; s.next == PartPages {
			s.endPart()
		}
	}
	s.hash()
}

func (s *Scanner) hash() {
	done := len(s.open.IDs)
	s.open.IDs = append(s.open.IDs, make([]object.ID, len(s.pending))...)
	object.SumPages(s.open.IDs[done:], s.pending)
	s.pending = s.pending[:0]
}

func (s *Scanner) endPart() {
	s.hash()
	p := s.open
	if len(p.IDs) > 0 {
		if s.refused = !s.Reserve(int64(len(p.IDs)) * PageCost); !s.refused {
			s.parts = append(s.parts, Part{p.Number, slices.Clone(p.IDs), slices.Clone(p.Pages)})
		}
	}
	s.open, s.next = Part{p.Number + 1, p.IDs[:0], p.Pages[:0]}, 0
}

// Table ends the file. complete is false if Reserve has refused a part.
func (s *Scanner) Table() (t *Table, complete bool) {
	s.endPart()
	return NewTable(s.parts), !s.refused
}

// Known is a file together with its Table.
type Known struct {
	File  File
	Table *Table
}
