package tree

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sort"

	"fermata/imageio/pack"
)

// Guide says which packs hold which leaves of an image. With it, a Reader finds a page after it has read one or two
// trailers, however large the image is. It is only a hint: what a Reader does not find there, it searches everywhere.
//
// Its text is base64 of these unsigned varints and bytes:
//
//	version (1), bytes of data, shift
//	for each pack: the first 4 bytes of its ID, flags, number of spans
//	  for each span: its distance from the span before, its length; both in units of 2^shift leaves
//
// The zero value is an empty Guide.
type Guide struct {
	// DataBytes is the size of the image's pages that are not all zeros; 0 may mean unknown.
	DataBytes int64

	shift  uint64
	places map[prefix]*place
}

// prefix names a pack. It can only stand for a pack that the Reader was given, so a Guide opens no further data.
type prefix [4]byte

// place is what a pack holds.
type place struct {
	flags uint64
	spans []span // ascending
}

// span is a range of units of leaves, without end.
type span struct{ first, end uint64 }

const (
	guideVersion = 1

	holdsTop    = 1 << 0 // the pack has the root or a branch
	isReference = 1 << 1

	// A Guide gets coarser until its text has at most guideBytes, and guideBytesPerPack for each pack. The manifest's own
	// list of packs takes 35.
	guideBytes        = 1 << 10
	guideBytesPerPack = 64
	maxShift          = 40
)

func (g *Guide) place(id pack.ID) *place {
	if g.places == nil {
		g.places = map[prefix]*place{}
	}
	key := prefix(id[:])
	if g.places[key] == nil {
		g.places[key] = &place{}
	}
	return g.places[key]
}

// AddTop notes a pack with the root or a branch.
func (g *Guide) AddTop(id pack.ID) { g.place(id).flags |= holdsTop }

// AddLeaf notes a pack with leaf i or some of its pages. Leaves must be added in ascending order.
func (g *Guide) AddLeaf(i int, id pack.ID, reference bool) {
	p := g.place(id)
	if p.add(span{uint64(i), uint64(i) + 1}); reference {
		p.flags |= isReference
	}
}

func (p *place) add(s span) {
	if n := len(p.spans); n > 0 && s.first <= p.spans[n-1].end {
		p.spans[n-1].end = max(p.spans[n-1].end, s.end)
		return
	}
	p.spans = append(p.spans, s)
}

// Encode returns the text of the Guide, which it may make coarser.
func (g *Guide) Encode() string {
	for {
		text := base64.RawStdEncoding.EncodeToString(g.bytes())
		if len(text) <= guideBytes+guideBytesPerPack*len(g.places) {
			return text
		}
		g.shift++
		for _, p := range g.places {
			fine := p.spans
			p.spans = nil
			for _, s := range fine {
				p.add(span{s.first / 2, (s.end + 1) / 2})
			}
		}
	}
}

func (g *Guide) bytes() (b []byte) {
	put := func(numbers ...uint64) {
		for _, n := range numbers {
			b = binary.AppendUvarint(b, n)
		}
	}
	put(guideVersion, uint64(g.DataBytes), g.shift)
	keys := slices.SortedFunc(maps.Keys(g.places), func(a, b prefix) int { return bytes.Compare(a[:], b[:]) })
	for _, key := range keys {
		p, end := g.places[key], uint64(0)
		b = append(b, key[:]...)
		put(p.flags, uint64(len(p.spans)))
		for _, s := range p.spans {
			put(s.first-end, s.end-s.first)
			end = s.end
		}
	}
	return b
}

var errGuide = errors.New("malformed guide")

// DecodeGuide decodes the text of a Guide.
func DecodeGuide(text string) (*Guide, error) {
	b, err := base64.RawStdEncoding.DecodeString(text)
	next := func() uint64 {
		n, length := binary.Uvarint(b)
		if length <= 0 || n >= 1<<62 {
			b, err = nil, errGuide
			return 0
		}
		b = b[length:]
		return n
	}
	version := next()
	g := &Guide{DataBytes: int64(next()), shift: next(), places: map[prefix]*place{}}
	for err == nil && len(b) > len(prefix{}) {
		key := prefix(b)
		b = b[len(key):]
		p, end := &place{flags: next()}, uint64(0)
		for n := next(); n > 0 && err == nil; n-- {
			first := end + next()
			end = first + next()
			p.spans = append(p.spans, span{first, end})
		}
		g.places[key] = p
	}
	if err != nil || len(b) > 0 || version != guideVersion || g.shift > maxShift {
		return nil, errGuide
	}
	return g, nil
}

// selector selects some packs of a Guide.
type selector func(*Guide, *place) bool

func topPacks(_ *Guide, p *place) bool       { return p.flags&holdsTop != 0 }
func referencePacks(_ *Guide, p *place) bool { return p.flags&isReference != 0 }
func allPacks(*Guide, *place) bool           { return true }

func packsOfLeaf(i int) selector {
	return func(g *Guide, p *place) bool {
		unit := uint64(i) >> g.shift
		n := sort.Search(len(p.spans), func(n int) bool { return p.spans[n].end > unit })
		return n < len(p.spans) && p.spans[n].first <= unit
	}
}
