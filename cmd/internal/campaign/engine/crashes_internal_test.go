package engine

import "testing"

func TestCrashLimits_ExpectOnlyTheStatesThatThereAre(t *testing.T) {
	for _, c := range []struct{ states, instants, further, want int }{{3, 1, 0, 3}, {10, 2, 3, 25}, {30, 1, 99, 200}} {
		if got := (CrashLimits{States: 200}).expected(c.states, c.instants, c.further); got != c.want {
			t.Errorf("%+v: %d", c, got)
		}
	}
}
