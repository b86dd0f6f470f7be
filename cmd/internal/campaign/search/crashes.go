package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// maxPrefixes bounds the memory for combinations of prefixes. To check so many takes hours.
const maxPrefixes = 10_000

// CrashStates returns sets of lost writes. disks says how many writes each disk has; they count from 1, disk by disk.
//
// First come the states in which each disk keeps a prefix of its writes, beginning with that which loses none. Nobody
// knows the order of writes to different disks, and their caches would not keep it. So these are all combinations,
// among which are the prefixes in time. If there are too many, some are drawn, and whole is false. Up to subsets other
// states follow; these are all that there are if the number suffices.
func CrashStates(disks []int, subsets int, seed uint64) (states [][]int, whole bool) {
	c := crashStates{disks: disks, seen: map[string]bool{}, random: rand.New(rand.NewPCG(seed, 0))}
	writes, combinations := 0, 1
	for _, n := range disks {
		writes, combinations = writes+n, min(combinations*(n+1), maxPrefixes+1)
	}
	if whole = combinations <= maxPrefixes; whole {
		c.addPrefixes(combinations)
	} else {
		c.drawPrefixes()
	}
	want := len(c.states) + subsets
	if writes < 30 {
		want = min(want, 1<<writes)
	}
	// Every other set lacks one write of a prefix. That is the usual mistake: a commit that overtakes its data.
	for i := 0; len(c.states) < want; i++ {
		lost := c.ends(func(n int) int { return n })
		if i%2 == 0 {
			lost = c.ends(func(n int) int { return c.random.IntN(max(n, 1)) })
			lost = slices.Compact(slices.Sorted(slices.Values(append(lost, 1+c.random.IntN(writes)))))
		} else {
			lost = slices.DeleteFunc(lost, func(int) bool { return c.random.IntN(2) == 0 })
		}
		c.add(lost)
	}
	return c.states, whole
}

// crashStates is a call of CrashStates.
type crashStates struct {
	disks  []int
	random *rand.Rand
	seen   map[string]bool
	states [][]int
}

func (c *crashStates) add(lost []int) {
	if key := fmt.Sprint(lost); !c.seen[key] {
		c.seen[key], c.states = true, append(c.states, lost)
	}
}

// ends returns the last writes of each disk. howMany gets the disks' numbers of writes in turn.
func (c *crashStates) ends(howMany func(of int) int) []int {
	lost, last := []int{}, 0
	for _, n := range c.disks {
		last += n
		for write := last - howMany(n) + 1; write <= last; write++ {
			lost = append(lost, write)
		}
	}
	return lost
}

// addPrefixes counts through the combinations, with one digit for each disk.
func (c *crashStates) addPrefixes(combinations int) {
	for number := range combinations {
		c.add(c.ends(func(n int) (digit int) {
			digit, number = number%(n+1), number/(n+1)
			return digit
		}))
	}
}

func (c *crashStates) drawPrefixes() {
	c.add([]int{})
	c.add(c.ends(func(n int) int { return n }))
	for range maxPrefixes - 2 {
		c.add(c.ends(func(n int) int { return c.random.IntN(n + 1) }))
	}
}

// Spread reorders the result of CrashStates if only so many can be checked. The plain power cut, which loses all
// writes, then comes first, and those that follow are evenly spaced from the state that loses none.
func Spread(states [][]int, writes, limit int) [][]int {
	if len(states) <= limit {
		return states
	}
	plain := slices.IndexFunc(states, func(lost []int) bool { return len(lost) == writes })
	chosen, others := [][]int{states[plain]}, slices.Concat(states[:plain], states[plain+1:])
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
