package operation

import (
	"slices"
	"testing"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/tier"
)

func TestDoomed(t *testing.T) {
	const transient = "policies: {checkpoint: {every: 1m, transient: 1s}}"
	const durable = "\nnetworks: [{name: lan, uplink: b, outside: hold-until-durable}]"
	for name, tc := range map[string]struct {
		spec     string
		attempts int
		ran      time.Duration
		want     uint64
	}{
		"fails again at once":        {transient, 1, time.Second, 7},
		"fails again much later":     {transient, 1, time.Hour, 0},
		"fails for the first time":   {transient, 0, time.Second, 0},
		"has no tiers":               {"", 1, time.Second, 0},
		"must not undo what it sent": {transient + durable, 1, time.Second, 0},
	} {
		begun := time.Now()
		c := store.Cluster{
			Name: "web", Spec: []byte("name: web\nguests: [{name: a, memory: 64MiB, kernel: /k}]\n" + tc.spec),
			Lineage:  store.Lineage{Origin: 7, Begun: begun},
			Recovery: store.Recovery{Attempts: tc.attempts, Noticed: begun.Add(tc.ran)},
		}
		if _, err := spec.Stored(c.Name, c.Spec); err != nil {
			t.Fatal(err)
		}
		if got := new(Runner).doomed(c); got != tc.want {
			t.Errorf("a cluster that %s: epoch %d is doomed, want %d", name, got, tc.want)
		}
	}
}

func TestSearch_PassesOverOnlyIfThereAreOthers(t *testing.T) {
	var c store.Cluster
	c.Tier.Draining, c.Tier.Kept = tier.Checkpoint{Epoch: 3}, []tier.Checkpoint{{Epoch: 6}, {Epoch: 7}}
	for doomed, want := range map[uint64][]uint64{0: {7, 6, 3, 2}, 7: {6, 3, 2}, 6: {3, 2}, 2: {7, 6, 3, 2}} {
		s := search{cluster: "web", doomed: doomed}
		s.left = s.addTransient(c, []uint64{2})
		if s.passOver(); !slices.Equal(s.left, want) || len(s.skipped) > 0 != (want[0] != 7) {
			t.Errorf("epoch %d is doomed: %v are left, want %v; the report says %q", doomed, s.left, want, s.skipped)
		}
	}
}
