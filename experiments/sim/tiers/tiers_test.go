package tiers

import (
	"testing"
	"time"
)

// A simulation in which nothing happens would satisfy most invariants.
func TestRun_RestartsFromBothLevels(t *testing.T) {
	var fromTier, fromStable int
	for seed := range uint64(40) {
		stats, err := Run(Storm(seed))
		if err != nil {
			t.Fatal(err)
		}
		if again, _ := Run(Storm(seed)); again != stats {
			t.Fatalf("seed %d: %+v, then %+v", seed, stats, again)
		}
		fromTier, fromStable = fromTier+stats.FromTier, fromStable+stats.FromStable
	}
	if min(fromTier, fromStable) < 10 {
		t.Errorf("only %d restarts from tiers, and %d from the repository", fromTier, fromStable)
	}
}

func TestRun_GoesOnWhileTheRepositoryHangs(t *testing.T) {
	p := Storm(1)
	p.Room, p.DrainEvery, p.Faults = 64, time.Second, []Fault{{At: 2 * time.Second, For: time.Minute, Kind: Hang}}
	if stats, err := Run(p); err != nil || stats.DuringHang < 300 || stats.Direct != 1 {
		t.Errorf("%+v, %v; want no direct checkpoint but the first", stats, err)
	}
}
