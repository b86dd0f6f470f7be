package tree

import (
	"slices"
	"testing"
)

func TestCache_RecyclesOnlyWhatNobodyUses(t *testing.T) {
	var recycled []int
	c := cache[int, int]{limit: 2, recycle: func(v int) { recycled = append(recycled, v) }}
	borrow := func(key int) func() {
		got, done, err := c.borrow(t.Context(), key, func() (int, error) { return key, nil })
		if err != nil || got != key {
			t.Fatalf("value of %d: %d, %v", key, got, err)
		}
		return done
	}
	want := func(values ...int) {
		t.Helper()
		if !slices.Equal(recycled, values) {
			t.Fatalf("recycled %v, want %v", recycled, values)
		}
	}
	first, again := borrow(1), borrow(1)
	borrow(2)()
	borrow(3)() // displaces 1
	want()
	borrow(4)()
	first()
	want(2)
	again()
	want(2, 1)
}
