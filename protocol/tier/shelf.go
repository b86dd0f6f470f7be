package tier

import "maps"

// Chain names the parts that the guests of one cluster on one node have contributed. Only they share packs.
type Chain struct{ Cluster, Node string }

// Part names one of them.
type Part struct {
	Chain
	Epoch uint64
}

// Shelf decides how long a node keeps packs: while a part names them. Their age says nothing, because a page that a
// guest has overwritten may come back, and is then found in its old pack. P names a pack.
//
// The zero value is empty. It is not safe for concurrent use.
type Shelf[P comparable] struct {
	parts map[Part][]P
	packs map[P]Chain
	users map[Chain]int
}

// Open keeps all packs of a chain until Close, for somebody who is about to add a part that may name any of them.
func (s *Shelf[P]) Open(c Chain) {
	if s.users == nil {
		s.parts, s.packs, s.users = map[Part][]P{}, map[P]Chain{}, map[Chain]int{}
	}
	s.users[c]++
}

// Close ends what Open has begun.
func (s *Shelf[P]) Close(c Chain) {
	if s.users[c]--; s.users[c] == 0 {
		delete(s.users, c)
	}
}

// AddPack notes a complete pack. The chain must be open.
func (s *Shelf[P]) AddPack(c Chain, pack P) { s.packs[pack] = c }

// DropPack forgets a pack, even if parts name it.
func (s *Shelf[P]) DropPack(pack P) { delete(s.packs, pack) }

// HasPack reports whether the node has a pack.
func (s *Shelf[P]) HasPack(pack P) bool {
	_, has := s.packs[pack]
	return has
}

// Missing returns those of the packs that the node does not have.
func (s *Shelf[P]) Missing(packs []P) (missing []P) {
	for _, pack := range packs {
		if !s.HasPack(pack) {
			missing = append(missing, pack)
		}
	}
	return missing
}

// AddPart notes a part that needs these packs. The chain must be open.
func (s *Shelf[P]) AddPart(p Part, packs []P) { s.parts[p] = packs }

// Parts yields all parts.
func (s *Shelf[P]) Parts(yield func(Part) bool) { maps.Keys(s.parts)(yield) }

// Trim forgets the parts of a cluster whose epochs are not to be kept, and returns them.
func (s *Shelf[P]) Trim(cluster string, keep func(epoch uint64) bool) (gone []Part) {
	for p := range s.parts {
		if p.Cluster == cluster && !keep(p.Epoch) {
			delete(s.parts, p)
			gone = append(gone, p)
		}
	}
	return gone
}

// Sweep forgets the packs of a cluster that nothing needs, and returns them.
func (s *Shelf[P]) Sweep(cluster string) (gone []P) {
	named := map[P]bool{}
	for p, packs := range s.parts {
		if p.Cluster != cluster {
			continue
		}
		for _, pack := range packs {
			named[pack] = true
		}
	}
	for pack, c := range s.packs {
		if c.Cluster == cluster && s.users[c] == 0 && !named[pack] {
			delete(s.packs, pack)
			gone = append(gone, pack)
		}
	}
	return gone
}
