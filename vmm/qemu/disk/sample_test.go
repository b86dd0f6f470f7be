package disk

import (
	"math"
	"slices"
	"testing"
)

// play returns the numbers of the writes that fail, by blkdebug's rules for its state machine.
func play(s Sample, writes int) (failed []int) {
	errors, states := s.rules(Writes)
	state, failing := 1, false
	for n := range writes {
		if i := slices.IndexFunc(errors, func(r errorRule) bool { return r.State == state }); i >= 0 {
			failing = errors[i].Errno != 0
		}
		if state = states[state-1].Next; failing {
			failed = append(failed, n)
		}
	}
	return failed
}

func TestSample_FailsItsShare(t *testing.T) {
	const writes = 20_000
	for _, s := range []Sample{
		{Probability: 0.5}, {Probability: 0.013, Skip: 7}, {Probability: 0.002}, {Probability: 0.9, Skip: 400},
		{Probability: 0.1, Count: 3, Skip: 5}, {Count: 499, Skip: 1},
	} {
		if err := s.check(Writes); err != nil {
			t.Fatalf("%+v: %v", s, err)
		}
		failed, want := play(s, writes), s.share()*float64(writes-s.Skip)
		if s.Count > 0 {
			want = float64(s.Count)
		}
		if math.Abs(float64(len(failed))/want-1) > 0.01 || failed[0] < int(s.Skip) {
			t.Errorf("%+v: %d errors from write %d on, want %.0f", s, len(failed), failed[0], want)
		}
	}
	if slices.Equal(play(Sample{Probability: 0.5, Seed: 1}, 99), play(Sample{Probability: 0.5, Seed: 2}, 99)) {
		t.Error("the seed does not matter")
	}
	for _, s := range []Sample{{Skip: math.MaxUint64}, {Probability: 1e-9}, {Count: 6, Probability: 0.01}} {
		if s.check(Writes) == nil {
			t.Errorf("%+v is accepted", s)
		}
	}
}
