package store_test

import (
	"testing"
	"time"

	"fermata/coordinator/store"
)

func TestSetBack_KeepsOrderAndThePast(t *testing.T) {
	now := time.Unix(1e9, 0)
	var c store.Cluster
	c.Recovery.Noticed, c.Recovery.Tried = now.Add(-time.Minute), now.Add(50*time.Minute)
	c.Checkpoints.Last, c.Job.Ended = now.Add(time.Hour), now.Add(time.Hour)
	if !c.SetBack(now) || c.SetBack(now) {
		t.Error("want one change, and no second one")
	}
	for name, times := range map[string][2]time.Time{
		"last checkpoint": {c.Checkpoints.Last, now},
		"last recovery":   {c.Recovery.Tried, now.Add(-10 * time.Minute)},
		"failure noticed": {c.Recovery.Noticed, now.Add(-time.Minute)},
		"never refused":   {c.Recovery.Refused, {}},
		"end of the job":  {c.Job.Ended, now.Add(time.Hour)},
	} {
		if !times[0].Equal(times[1]) {
			t.Errorf("%s: %v, want %v", name, times[0], times[1])
		}
	}
}
