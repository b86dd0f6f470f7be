package search_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"fermata/cmd/internal/campaign/search"
)

func TestFrontier_PrefersRareStatesAndGivesUpWornOnes(t *testing.T) {
	var f search.Frontier
	for id, uses := range []int{9, 3, 0, 1} {
		f.Add(id, 0, search.Change{From: "0", To: fmt.Sprint(id)})
		for range uses {
			f.Use(id)
		}
	}
	drawn, random := make([]int, 4), rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		drawn[f.Draw(random)]++
	}
	if !slices.IsSorted([]int{1, drawn[0], drawn[1], drawn[3], drawn[2]}) || drawn[2] < 7000 {
		t.Errorf("the states were drawn %v times", drawn)
	}
	if closed := f.Trim(1); !slices.Equal(closed, []int{1, 3}) || f.IsNew(search.Change{From: "0", To: "1"}) {
		t.Errorf("closed %v, want the most used ones but the first", closed)
	}
}

func TestFrontier_TellsOrdersApartButPrefersWhatLeadsOn(t *testing.T) {
	var f search.Frontier
	signatures := []string{"", "a", "b", "ab", "ab", ""}
	for id, from := range []int{0, 0, 0, 1, 2, 3} {
		c := search.Change{From: signatures[from], To: signatures[id]}
		if f.IsNew(c) != (id > 0) {
			t.Errorf("IsNew(%q) = %t", c, id == 0)
		}
		f.Add(id, from, c)
	}
	if f.Use(1); !f.Exhaust(2) || f.Exhaust(2) {
		t.Error("a state is not exhausted exactly once")
	}
	if closed := f.Trim(2); !slices.Equal(closed, []int{5, 2, 1}) {
		t.Errorf("closed %v, want the one that has returned, the exhausted one, and the used one", closed)
	}
}

func TestCrashStates_HasEachPrefixAndDistinctSubsets(t *testing.T) {
	for _, tc := range []struct{ writes, subsets, want int }{{0, 5, 1}, {1, 5, 2}, {3, 99, 8}, {3, 0, 4}, {40, 9, 50}} {
		states, distinct := ofOneDisk(tc.writes, tc.subsets, 1), map[string]bool{}
		for i, lost := range states {
			if distinct[fmt.Sprint(lost)] = true; i <= tc.writes && (len(lost) != i || i > 0 && lost[0] != tc.writes-i+1) {
				t.Errorf("%+v: state %d loses %v, want the last %[2]d", tc, i, lost)
			}
		}
		if len(states) != tc.want || len(distinct) != tc.want {
			t.Errorf("%+v: %d states, %d of them distinct", tc, len(states), len(distinct))
		}
	}
	if fmt.Sprint(ofOneDisk(9, 9, 1)) == fmt.Sprint(ofOneDisk(9, 9, 2)) {
		t.Error("the seed does not matter")
	}
}

func TestSpread_BeginsWithBothExtremes(t *testing.T) {
	for limit, want := range map[int]string{1: "[6 0 1 2 3 4 5]", 4: "[6 0 2 4 1 3 5]", 7: "[0 1 2 3 4 5 6]"} {
		var lost []int
		for _, state := range search.Spread(ofOneDisk(6, 0, 1), 6, limit) {
			lost = append(lost, len(state))
		}
		if fmt.Sprint(lost) != want {
			t.Errorf("with a limit of %d, the states lose %v writes, want %s", limit, lost, want)
		}
	}
}

func ofOneDisk(writes, subsets int, seed uint64) [][]int {
	states, _ := search.CrashStates([]int{writes}, subsets, seed)
	return states
}

func TestCrashStates_HasThePrefixesOfEachOrderInTime(t *testing.T) {
	states, whole := search.CrashStates([]int{2, 1, 3}, 0, 1)
	if len(states) != 3*2*4 || !whole {
		t.Errorf("%d states, whole: %t", len(states), whole)
	}
	var follow func(left ...[]int) // the writes that are still to come, by disk
	follow = func(left ...[]int) {
		if !slices.ContainsFunc(states, func(lost []int) bool { return slices.Equal(lost, slices.Concat(left...)) }) {
			t.Fatalf("no state loses %v", left)
		}
		for disk, writes := range left {
			if next := slices.Clone(left); len(writes) > 0 {
				next[disk] = writes[1:]
				follow(next...)
			}
		}
	}
	follow([]int{1, 2}, []int{3}, []int{4, 5, 6})

	states, whole = search.CrashStates(slices.Repeat([]int{1}, 70), 5, 1)
	if states = search.Spread(states, 70, 2); whole || len(states[0]) != 70 || len(states[1]) != 0 {
		t.Errorf("of too many states, the first are %v; whole: %t", states[:2], whole)
	}
}
