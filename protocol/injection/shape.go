package injection

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The shapes of partitions. They arrange the guests that the fault names, in its order, and otherwise all guests, in an
// order that the seed decides.
const (
	Isolate = "isolate" // the named guests, or one guest, against all others
	Halves  = "halves"  // the smaller half against the larger one
	Bridge  = "bridge"  // two halves, which both reach the guest in the middle
	Ring    = "ring"    // each guest reaches a majority, but no two reach the same
)

// MaxLinks is the number of links that one partition can cut: two halves of 256 guests.
const MaxLinks = 1 << 15

// Links returns what a valid partition cuts in a cluster with these guests.
func Links(f *api.Fault, guests []string) ([]*api.Link, error) {
	ring := f.GetGuests()
	if len(ring) == 0 {
		ring = slices.Sorted(slices.Values(guests))
		rand.New(rand.NewPCG(f.GetSeed(), 0)).Shuffle(len(ring), func(i, j int) { ring[i], ring[j] = ring[j], ring[i] })
	}
	shape, n := cmp.Or(f.GetShape(), Isolate), len(ring)
	if least := map[string]int{Isolate: 1, Halves: 2, Bridge: 3, Ring: 4}[shape]; n < least {
		return nil, fault.New(fault.Invalid, "the shape %s needs at least %d guests", shape, least)
	}
	c := cutter{seen: map[[2]string]bool{}, oneWay: f.GetOneWay()}
	switch {
	case len(f.GetTo()) > 0:
		c.between(ring, f.GetTo())
	case shape == Isolate:
		if len(f.GetGuests()) == 0 {
			ring = ring[:1]
		}
		c.between(ring, slices.DeleteFunc(slices.Clone(guests), func(g string) bool { return slices.Contains(ring, g) }))
	case shape == Halves:
		c.between(ring[:n/2], ring[n/2:])
	case shape == Bridge:
		c.between(ring[:n/2], ring[n/2+1:])
	default:
		reach := (n/2 + 1) / 2 // on each side
		for i := 0; i+reach+1 < n; i++ {
			c.between(ring[i:i+1], ring[i+reach+1:min(n, i+n-reach)])
		}
	}
	switch {
	case len(c.links) == 0:
		return nil, fault.New(fault.Invalid, "the partition leaves no guest on its other side")
	case len(c.links) > MaxLinks:
		return nil, fault.WithHint(fault.New(fault.Invalid, "a partition can cut at most %d links", MaxLinks),
			`a fault of kind drop with "guests" and "to" has no such limit`)
	}
	return c.links, nil
}

// cutter collects links, each once. It stops when it has too many.
type cutter struct {
	oneWay bool
	seen   map[[2]string]bool
	links  []*api.Link
}

func (c *cutter) between(these, those []string) {
	for _, a := range these {
		for i := 0; i < len(those) && len(c.links) <= MaxLinks; i++ {
			if c.add(a, those[i]); !c.oneWay {
				c.add(those[i], a)
			}
		}
	}
}

func (c *cutter) add(from, to string) {
	if key := [2]string{from, to}; from != to && !c.seen[key] {
		c.seen[key] = true
		c.links = append(c.links, &api.Link{From: from, To: to})
	}
}
