package store_test

import (
	"strconv"
	"testing"

	"fermata/coordinator/store"
)

func TestCompletions_KeepTheLastEight(t *testing.T) {
	var l store.Completions
	for n := range 20 {
		l = l.With(store.Completion{ID: strconv.Itoa(n), Checkpoint: uint64(n)})
	}
	for n := range 20 {
		done, found := l.Find(strconv.Itoa(n))
		if want := n >= 20-8; found != want || found && done.Checkpoint != uint64(n) {
			t.Errorf("operation %d: %+v, found %t, want %t", n, done, found, want)
		}
	}
}
