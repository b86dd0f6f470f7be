package supervision

import (
	"testing"
	"time"
)

// A simulation in which nothing happens would satisfy all invariants.
func TestRun_FencesAndRecovers(t *testing.T) {
	var all Stats
	for seed := range uint64(100) {
		stats, err := Run(Storm(seed))
		if err != nil {
			t.Fatal(err)
		}
		if again, _ := Run(Storm(seed)); again != stats {
			t.Fatalf("seed %d: %+v, then %+v", seed, stats, again)
		}
		all.Checkpoints += stats.Checkpoints
		all.Recoveries += stats.Recoveries
		all.Isolations += stats.Isolations
	}
	if min(all.Checkpoints, all.Recoveries, all.Isolations) < 20 {
		t.Errorf("too little has happened: %+v", all)
	}
}

func TestRun_WithoutFaultsOnlyCheckpoints(t *testing.T) {
	for seed := range uint64(30) {
		p := Storm(seed)
		p.Faults = []Fault{{At: 30 * p.Lease, Kind: SlowDisk, For: time.Nanosecond}} // makes the run last
		if stats, err := Run(p); err != nil || stats.Checkpoints < 4 || stats.Recoveries+stats.Isolations > 0 {
			t.Errorf("seed %d: %+v, %v", seed, stats, err)
		}
	}
}
