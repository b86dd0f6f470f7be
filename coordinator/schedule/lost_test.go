package schedule_test

import (
	"testing"
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

func TestIntervalOf_CountsLostWork(t *testing.T) {
	auto := spec.Schedule{Every: spec.Auto, MTBF: 50 * time.Hour}
	for name, tc := range map[string]struct{ cost, lost, want time.Duration }{
		"lost work is unknown":         {100 * time.Second, 0, 6000 * time.Second},
		"guests lose a part":           {100 * time.Second, 4 * time.Second, 1200 * time.Second},
		"the storage needs rest":       {100 * time.Second, time.Millisecond, 1000 * time.Second},
		"no rest beyond the duration":  {10_000 * time.Second, time.Millisecond, 60_000 * time.Second},
		"guests lose more than it all": {time.Second, 4 * time.Second, 1200 * time.Second},
	} {
		c := store.Cluster{Checkpoints: store.Checkpoints{Cost: tc.cost, Lost: tc.lost}}
		if got := schedule.IntervalOf(auto, c, time.Time{}); got.Round(time.Second) != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
	c := store.Cluster{Checkpoints: store.Checkpoints{Cost: time.Minute, Lost: time.Second}}
	if got := schedule.IntervalOf(spec.Schedule{Every: spec.Interval(time.Minute)}, c, time.Time{}); got != time.Minute {
		t.Errorf("a fixed interval of a minute has become %s", got)
	}
}
