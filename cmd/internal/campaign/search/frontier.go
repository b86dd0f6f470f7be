package search

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

// How much less often trials start from a state that has had all faults, and from one that has only returned to a
// signature of its own path.
const exhaustedWear, returnedWear = 20, 32

// Change leads from one signature to another. Bugs often depend on the order of events, so the same signature counts as
// another state if it is reached from elsewhere.
type Change struct{ From, To string }

// Frontier holds the states from which an exploration can go on, and prefers the rare ones.
type Frontier struct {
	seen  map[Change]bool  // also of states that were given up, like paths
	paths map[int][]string // the signatures on the way to each state, and its own
	open  []*openState
}

type openState struct {
	id, trials          int // that have started from it
	returned, exhausted bool
}

// IsNew reports whether a change leads to a state that has not been added before.
func (f *Frontier) IsNew(c Change) bool { return c.From != c.To && !f.seen[c] }

// Add adds a state that a trial from another has reached. The first state comes from itself.
func (f *Frontier) Add(id, from int, c Change) {
	if f.seen == nil {
		f.seen, f.paths = map[Change]bool{}, map[int][]string{}
	}
	f.open = append(f.open, &openState{id: id, returned: slices.Contains(f.paths[from], c.To)})
	f.seen[c], f.paths[id] = true, append(slices.Clone(f.paths[from]), c.To)
}

// find returns a state without effect if that is not open.
func (f *Frontier) find(id int) *openState {
	if i := slices.IndexFunc(f.open, func(s *openState) bool { return s.id == id }); i >= 0 {
		return f.open[i]
	}
	return &openState{exhausted: true}
}

// Use notes that a trial has started from a state.
func (f *Frontier) Use(id int) { f.find(id).trials++ }

// Exhaust notes that a state has had all faults, and reports whether that is news.
func (f *Frontier) Exhaust(id int) (news bool) {
	s := f.find(id)
	news, s.exhausted = !s.exhausted, true
	return news
}

// Close gives a state up. It is still not new.
func (f *Frontier) Close(id int) {
	f.open = slices.DeleteFunc(f.open, func(s *openState) bool { return s.id == id })
}

func (s *openState) wear() int {
	wear := (1 + s.trials) * (1 + s.trials)
	if s.exhausted {
		wear *= exhaustedWear
	}
	if s.returned {
		wear *= returnedWear
	}
	return wear
}

// Draw returns an open state. Its chance is the inverse of its wear, so a new state gets most trials until it has
// caught up with the others.
//
// Preconditions: a state is open.
func (f *Frontier) Draw(random *rand.Rand) (id int) {
	total := 0.0
	for _, s := range f.open {
		weight := 1 / float64(s.wear())
		if total += weight; random.Float64()*total <= weight {
			id = s.id
		}
	}
	return id
}

// Trim closes the most worn states until at most so many are open besides the first, and returns them.
func (f *Frontier) Trim(most int) (closed []int) {
	for len(f.open) > 1+most {
		worn := slices.MaxFunc(f.open[1:], func(a, b *openState) int { return cmp.Compare(a.wear(), b.wear()) })
		f.Close(worn.id)
		closed = append(closed, worn.id)
	}
	return closed
}
