package repository

import (
	"maps"
	"slices"
	"sync"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// Holder names the guests that a cluster has on a node.
type Holder struct{ Cluster, Node string }

// stocks knows which packs each Holder builds on: those of its last checkpoint or restart, and those that it has
// written since. A round looks only at these, so its work does not depend on other nodes.
//
// Concurrency: safe for use by several goroutines.
type stocks struct {
	mu  sync.Mutex
	all map[Holder]*stock // guarded by mu, as are their fields
}

type stock struct {
	// packs says for each whether a checkpoint names it. Only such a pack can have moved.
	packs map[pack.ID]bool

	last   manifest.Round // that was committed; zero: none
	claims []string       // of that round, which nobody needs any more
	stored bool           // it had new data
	seen   []string       // the packs of the checkpoint before it, as far as a sample was drawn from them
}

// with calls do with the stock of a Holder.
func (s *stocks) with(h Holder, do func(*stock)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[Holder]*stock{}
	}
	if s.all[h] == nil {
		s.all[h] = &stock{packs: map[pack.ID]bool{}}
	}
	do(s.all[h])
}

func (s *stocks) add(h Holder, named bool, ids ...pack.ID) {
	s.with(h, func(own *stock) {
		for _, id := range ids {
			own.packs[id] = named || own.packs[id]
		}
	})
}

// remove takes packs out of all stocks.
func (s *stocks) remove(ids []pack.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, own := range s.all {
		for _, id := range ids {
			delete(own.packs, id)
		}
	}
}

// follow replaces packs in all stocks by those that they have become, if any.
func (s *stocks) follow(ids []pack.ID, now map[pack.ID]pack.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, own := range s.all {
		for _, id := range ids {
			_, had := own.packs[id]
			delete(own.packs, id)
			if to, exists := now[id]; had && exists {
				own.packs[to] = true
			}
		}
	}
}

// has reports whether any stock has a pack.
func (s *stocks) has(id pack.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, own := range s.all {
		if _, has := own.packs[id]; has {
			return true
		}
	}
	return false
}

// Expect says that the next rounds of some guests are likely to need packs, because the guests were made from them. It
// reads nothing.
func (r *Repository) Expect(h Holder, packs []string) error {
	ids, err := stableIDs(packs)
	r.room.stocks.add(h, true, ids...)
	return err
}

// ExpectOnly is like Expect, but the packs replace those of earlier checkpoints.
func (r *Repository) ExpectOnly(h Holder, packs []string) error {
	ids, err := stableIDs(packs)
	r.room.stocks.with(h, func(own *stock) {
		maps.DeleteFunc(own.packs, func(_ pack.ID, named bool) bool { return named })
		maps.Copy(own.packs, setOf(ids))
	})
	return err
}

// Leave says that some guests are gone, so that rounds of others need not look at their packs.
func (r *Repository) Leave(h Holder) {
	s := &r.room.stocks
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, h)
}

// Committed says that the round of the Writer has become a checkpoint. The next Begin of its Holder then looks only at
// the packs of that, and removes the claims of this round.
//
// Preconditions: Finish has succeeded.
func (w *Writer) Committed() {
	w.r.room.stocks.with(w.holder(), func(own *stock) {
		clear(own.packs)
		for _, id := range w.needed {
			own.packs[id] = true
		}
		own.last, own.claims, own.stored = w.round, w.claims, w.stored > 0
	})
}

func (w *Writer) holder() Holder { return Holder{w.round.Cluster, w.node} }

// stableIDs parses the names of packs, and leaves out those in tiers.
func stableIDs(names []string) ([]pack.ID, error) {
	ids, err := packstore.ParseIDs(slices.Compact(slices.Sorted(slices.Values(names))))
	return slices.DeleteFunc(ids, pack.ID.Transient), err
}

func namesOf(ids []pack.ID) []string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = id.String()
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func idsOf(set map[pack.ID]bool) []pack.ID { return slices.Collect(maps.Keys(set)) }

func setOf(ids []pack.ID) map[pack.ID]bool {
	set := make(map[pack.ID]bool, len(ids))
	for _, id := range ids {
		set[id] = true
	}
	return set
}
