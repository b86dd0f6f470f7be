package search

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

// Change leads from one signature to another. Bugs often depend on the order of events, so the same signature counts as
// another state if it is reached from elsewhere.
type Change struct{ From, To string }

// Frontier holds the states from which an exploration can go on, and prefers the rare ones.
type Frontier struct {
	seen map[Change]bool // also of states that were given up
	met  map[string]int  // how often trials have started from a signature, or have reached it again
	open []openState
}

type openState struct {
	id        int
	signature string
	trials    int // that have started from it
}

// IsNew reports whether a change leads to a state that has not been added before.
func (f *Frontier) IsNew(c Change) bool { return c.From != c.To && !f.seen[c] }

// Reach notes that a trial has made a change. If it has kept that state, further trials can start from it.
func (f *Frontier) Reach(id int, c Change, kept bool) {
	if f.seen == nil {
		f.seen, f.met = map[Change]bool{}, map[string]int{}
	}
	if _, again := f.met[c.To]; !again {
		f.met[c.To] = 0
	} else if c.From != c.To && !kept {
		f.met[c.To]++
	}
	if kept {
		f.seen[c], f.open = true, append(f.open, openState{id: id, signature: c.To})
	}
}

// Use notes that a trial has started from a state.
func (f *Frontier) Use(id int) {
	if i := slices.IndexFunc(f.open, func(s openState) bool { return s.id == id }); i >= 0 {
		f.open[i].trials++
		f.met[f.open[i].signature]++
	}
}

// Close gives a state up. It is still not new.
func (f *Frontier) Close(id int) {
	f.open = slices.DeleteFunc(f.open, func(s openState) bool { return s.id == id })
}

// wear grows with the trials from a state, and with how common its signature is.
func (f *Frontier) wear(s openState) int { return (1 + s.trials) * (1 + f.met[s.signature]) }

// Draw returns an open state. Its chance is the inverse of its wear, so a new state gets most trials until it has
// caught up with the others.
//
// Preconditions: a state is open.
func (f *Frontier) Draw(random *rand.Rand) (id int) {
	total := 0.0
	for _, s := range f.open {
		weight := 1 / float64(f.wear(s))
		if total += weight; random.Float64()*total <= weight {
			id = s.id
		}
	}
	return id
}

// Trim closes the most worn states until at most so many are open besides the first, and returns them.
func (f *Frontier) Trim(most int) (closed []int) {
	for len(f.open) > 1+most {
		worn := slices.MaxFunc(f.open[1:], func(a, b openState) int { return cmp.Compare(f.wear(a), f.wear(b)) })
		f.Close(worn.id)
		closed = append(closed, worn.id)
	}
	return closed
}
