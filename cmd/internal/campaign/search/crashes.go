package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// CrashStates returns sets of lost writes, of so many that count from 1. First come those in which a prefix survives,
// the longest first. Up to subsets others follow; these are all that there are if the number suffices.
func CrashStates(writes, subsets int, seed uint64) (states [][]int) {
	seen := map[string]bool{}
	add := func(lost func(write int) bool) {
		set := []int{}
		for write := 1; write <= writes; write++ {
			if lost(write) {
				set = append(set, write)
			}
		}
		if key := fmt.Sprint(set); !seen[key] {
			seen[key], states = true, append(states, set)
		}
	}
	for kept := writes; kept >= 0; kept-- {
		add(func(write int) bool { return write > kept })
	}
	want := len(states) + subsets
	if writes < 30 {
		want = min(want, 1<<writes)
	}
	// Every other set lacks one write of a prefix. That is the usual mistake: a commit that overtakes its data.
	random := rand.New(rand.NewPCG(seed, 0))
	for i := 0; len(states) < want; i++ {
		if kept := 1 + random.IntN(writes); i%2 == 0 {
			missing := 1 + random.IntN(kept)
			add(func(write int) bool { return write > kept || write == missing })
		} else {
			add(func(int) bool { return random.IntN(2) == 0 })
		}
	}
	return states
}

// Spread reorders the result of CrashStates if only so many can be checked. The plain power cut, which loses all
// writes, then comes first, and those that follow are evenly spaced from the state that loses none.
func Spread(states [][]int, writes, limit int) [][]int {
	if len(states) <= limit {
		return states
	}
	chosen, others := [][]int{states[writes]}, slices.Concat(states[:writes], states[writes+1:])
	var rest [][]int
	for i, state := range others {
		if len(chosen) < limit && i*(limit-1) >= (len(chosen)-1)*len(others) {
			chosen = append(chosen, state)
		} else {
			rest = append(rest, state)
		}
	}
	return append(chosen, rest...)
}
