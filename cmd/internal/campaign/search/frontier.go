package search

import (
	"math/rand/v2"
	"slices"
)

// Frontier holds the states from which an exploration can go on, and prefers the rare ones. A state counts as less rare
// each time that a trial starts from it, or reaches it again.
type Frontier struct {
	uses map[string]int // by signature, also of states that were given up
	open []openState
}

type openState struct {
	id        int
	signature string
}

// Knows reports whether a state has been added before.
func (f *Frontier) Knows(signature string) bool {
	_, known := f.uses[signature]
	return known
}

// Add adds a state. It is only remembered unless it is open, which means that trials can start from it.
func (f *Frontier) Add(id int, signature string, open bool) {
	if f.uses == nil {
		f.uses = map[string]int{}
	}
	if f.uses[signature] += 0; open {
		f.open = append(f.open, openState{id, signature})
	}
}

// Use notes that a trial has started from a state, or has reached it again.
func (f *Frontier) Use(signature string) {
	if f.Knows(signature) {
		f.uses[signature]++
	}
}

// Draw returns an open state. Its chance falls with the square of its uses, so a new state gets most trials until it
// has caught up with the others.
//
// Preconditions: a state is open.
func (f *Frontier) Draw(random *rand.Rand) (id int) {
	total := 0.0
	for _, s := range f.open {
		weight := 1 / float64((1+f.uses[s.signature])*(1+f.uses[s.signature]))
		if total += weight; random.Float64()*total <= weight {
			id = s.id
		}
	}
	return id
}

// Trim closes the most used states until at most so many are open besides the first, and returns them.
func (f *Frontier) Trim(most int) (closed []int) {
	for len(f.open) > 1+most {
		worn := slices.MaxFunc(f.open[1:], func(a, b openState) int { return f.uses[a.signature] - f.uses[b.signature] })
		f.open = slices.DeleteFunc(f.open, func(s openState) bool { return s.id == worn.id })
		closed = append(closed, worn.id)
	}
	return closed
}
