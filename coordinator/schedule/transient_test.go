package schedule_test

import (
	"testing"
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/tier"
)

func TestIntervals_OfBothLevels(t *testing.T) {
	const s = time.Second
	for name, tc := range map[string]struct {
		every             spec.Interval
		tier              store.Tier
		transient, stable time.Duration
	}{
		"no tiers":              {spec.Never, store.Tier{}, 0, 6000 * s},
		"auto":                  {spec.Auto, store.Tier{Cost: s}, 600 * s, 14697 * s},
		"cost is unknown":       {spec.Auto, store.Tier{}, 190 * s, 14697 * s},
		"no faster than stable": {spec.Auto, store.Tier{Cost: 400 * s}, 3000 * s, 14697 * s},
		"unprotected":           {spec.Auto, store.Tier{Cost: s, Unprotected: "no partner"}, 600 * s, 6000 * s},
		"too rare to count":     {spec.Interval(9000 * s), store.Tier{Cost: s}, 9000 * s, 6000 * s},
	} {
		plan := spec.Schedule{Every: spec.Auto, Transient: tc.every, MTBF: 50 * time.Hour}
		c := store.Cluster{Checkpoints: store.Checkpoints{Cost: 100 * s}, Tier: tc.tier}
		transient, stable := schedule.TransientInterval(plan, c, time.Time{}), schedule.IntervalOf(plan, c, time.Time{})
		if transient.Round(s) != tc.transient || stable.Round(s) != tc.stable {
			t.Errorf("%s: every %s and %s, want %s and %s", name, transient, stable, tc.transient, tc.stable)
		}
	}
}

// A job begins its last checkpoint by this estimate.
func TestCost_CountsUndrainedBytes(t *testing.T) {
	const s = time.Second
	for name, tc := range map[string]struct {
		undrained  uint64
		disks      []spec.Disk
		full, want time.Duration
	}{
		"all is drained":         {0, nil, 20 * s, s},
		"fast repository":        {4 << 30, nil, 20 * s, 9 * s},
		"slow repository":        {4 << 30, nil, 400 * s, 101 * s},
		"disks are read in full": {4 << 30, make([]spec.Disk, 1), 400 * s, 500 * s},
	} {
		var c store.Cluster
		c.Checkpoints.Incremental.Mean, c.Checkpoints.Full.Mean = s, tc.full
		c.Tier.Kept = []tier.Checkpoint{{Epoch: 3, Parts: 2, RawBytes: 16 << 30, TierBytes: tc.undrained}}
		if got := schedule.Cost(c, &spec.Spec{Guests: []spec.Guest{{Disks: tc.disks}}}, false); got.Mean != tc.want {
			t.Errorf("%s: %s, want %s", name, got.Mean, tc.want)
		}
	}
}
