// Package search has the searches of a campaign: for a smaller sequence that still fails, for the place in a series at
// which failures begin, for rare states, and among crash states. It does no I/O.
package search

import "slices"

// Shrink makes a sequence that fails smaller. It removes elements by delta debugging (Zeller and Hildebrandt,
// "Simplifying and isolating failure-inducing input", 2002), then replaces each by simpler ones, and begins again
// until neither helps. The result fails, but has not when any one element was removed or made simpler.
//
// simpler returns what to try in place of an element, the boldest first. It must run out of suggestions in the end.
// After an error of fails, Shrink returns the smallest sequence so far with that error.
func Shrink[E any](failing []E, simpler func(E) []E, fails func([]E) (bool, error)) ([]E, error) {
	s := shrinker[E]{best: failing, fails: fails}
	s.remove()
	for {
		if !s.simplify(simpler) || !s.remove() {
			return s.best, s.err
		}
	}
}

type shrinker[E any] struct {
	best  []E
	fails func([]E) (bool, error)
	err   error // ends the search
}

// try keeps a candidate if it fails.
func (s *shrinker[E]) try(candidate []E) (kept bool) {
	if s.err != nil {
		return false
	}
	if kept, s.err = s.fails(candidate); !kept || s.err != nil {
		return false
	}
	s.best = candidate
	return true
}

// remove leaves out ever shorter runs of elements, beginning with all of them. It reports whether any has gone.
func (s *shrinker[E]) remove() bool {
	before := len(s.best)
	for size := before; size > 0; {
		removed := false
		for at := 0; at < len(s.best); {
			if s.try(slices.Concat(s.best[:at], s.best[min(at+size, len(s.best)):])) {
				removed = true
			} else {
				at += size
			}
		}
		switch {
		case size > 1:
			size = (size + 1) / 2
		case !removed:
			size = 0
		}
	}
	return len(s.best) < before
}

// simplify replaces elements until none has a simpler one that fails. It reports whether it has replaced any.
func (s *shrinker[E]) simplify(simpler func(E) []E) (changed bool) {
	for i, settled := 0, 0; settled < len(s.best); i = (i + 1) % len(s.best) {
		settled++
		for slices.ContainsFunc(simpler(s.best[i]), func(e E) bool {
			return s.try(slices.Replace(slices.Clone(s.best), i, i+1, e))
		}) {
			changed, settled = true, 1
		}
	}
	return changed
}
