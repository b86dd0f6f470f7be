package tiers

import (
	"fmt"
	"math/rand/v2"

	"fermata/protocol/tier"
)

const (
	guestCount = 3
	leafCount  = 2 * guestCount // of all guests
	leafPages  = 2
	pageValues = 8 // so few that overwritten pages often come back
)

type (
	page   uint8
	leaf   [leafPages]page
	memory [leafCount]leaf
	pack   uint64 // 0: none
)

func guestOf(leaf int) string { return fmt.Sprint("g", leaf%guestCount+1) }

// guests is the state of all guests.
type guests struct {
	run    bool
	memory memory
	writes [leafCount]int // stands for write protection
}

func (g *guests) write(rng *rand.Rand) {
	if i := rng.IntN(leafCount); g.run {
		g.memory[i][rng.IntN(leafPages)] = page(rng.IntN(pageValues))
		g.writes[i]++
	}
}

// storedLeaf is a leaf of an image.
type storedLeaf struct {
	leaf
	packs  [leafPages]pack // of each page; zero: the leaf is that of the base
	writes int             // until its cut
}

func (l storedLeaf) inTier() bool { return l.packs[0] != 0 }

// image holds the leaves of the guests on one node, by their place in memory.
type image map[int]storedLeaf

// part is immutable.
type part struct {
	tier.Part
	image image
	packs []pack
}

// read copies the part's leaves to memory. The caller has checked its packs.
func (p *part) read(to *memory, base memory) {
	for i, l := range p.image {
		if to[i] = base[i]; l.inTier() {
			to[i] = l.leaf
		}
	}
}
