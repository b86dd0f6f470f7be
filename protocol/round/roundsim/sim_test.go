package roundsim_test

import (
	"flag"
	"reflect"
	"testing"

	"fermata/protocol/round/roundsim"
)

var (
	seed      = flag.Uint64("seed", 0, "run only the schedule with this seed and print its statistics")
	schedules = flag.Int("schedules", 2000, "number of schedules")
)

// TestStorm runs many schedules with random faults.
func TestStorm(t *testing.T) {
	if *seed != 0 {
		stats, err := roundsim.Run(roundsim.Storm(*seed))
		t.Logf("%+v", stats)
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	n := *schedules
	if testing.Short() || raceDetector {
		n = min(n, 100)
	}
	var all roundsim.Stats
	for s := range n {
		stats, err := roundsim.Run(roundsim.Storm(uint64(s + 1)))
		if err != nil {
			t.Fatalf("%v\nrepeat with: go test ./protocol/round/roundsim -run TestStorm -v -seed=%d", err, s+1)
		}
		all.Add(stats)
	}
	t.Logf("%d schedules: %+v", n, all)
	if n < 1000 {
		return
	}
	// If a kind of event never happens, the test proves nothing about it.
	v := reflect.ValueOf(all)
	for i := range v.NumField() {
		if v.Field(i).Int() == 0 {
			t.Errorf("%s never happened in %d schedules", v.Type().Field(i).Name, n)
		}
	}
}

// TestCalm checks that every round commits if there are no faults. Otherwise a protocol
// that never does anything would satisfy all invariants.
func TestCalm(t *testing.T) {
	for nodes := 1; nodes <= 5; nodes++ {
		for s := range uint64(40) {
			cfg := roundsim.Calm(s, nodes)
			cfg.Kernel = s >= 20
			stats, err := roundsim.Run(cfg)
			if err != nil {
				t.Fatalf("%d nodes: %v", nodes, err)
			}
			if stats.Committed != cfg.Rounds || stats.Aborted != 0 {
				t.Fatalf("%d nodes, seed %d: %d of %d rounds committed, %d aborted", nodes, s, stats.Committed, cfg.Rounds, stats.Aborted)
			}
			if stats.FramesMissing != 0 {
				t.Fatalf("%d nodes, seed %d: %d frames are missing", nodes, s, stats.FramesMissing)
			}
			if stats.PatienceEnds != 0 {
				t.Fatalf("%d nodes, seed %d: %d frames were delivered early, before a guest's point", nodes, s, stats.PatienceEnds)
			}
		}
	}
}

// TestRun_Repeats checks that the seed determines a run completely.
func TestRun_Repeats(t *testing.T) {
	for s := range uint64(20) {
		a, errA := roundsim.Run(roundsim.Storm(s))
		b, errB := roundsim.Run(roundsim.Storm(s))
		if a != b || errA != nil || errB != nil {
			t.Fatalf("seed %d: %+v (%v), then %+v (%v)", s, a, errA, b, errB)
		}
	}
}
