package schedule_test

import (
	"testing"
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

func TestTrickleLooks(t *testing.T) {
	const hourly = spec.Interval(time.Hour)
	c := store.Cluster{Checkpoints: store.Checkpoints{Last: time.Unix(1e9, 0)}}
	for _, tc := range []struct {
		plan         spec.Schedule
		after, every time.Duration
		left         uint32
	}{
		{spec.Schedule{Every: hourly, Trickle: spec.Auto}, 30 * time.Minute, 3 * time.Minute, 10},
		{spec.Schedule{Every: hourly, Trickle: spec.Auto}, 2 * time.Hour, 3 * time.Minute, 0},
		{spec.Schedule{Every: hourly, Trickle: hourly / 60}, -time.Hour, time.Minute, 60}, // the clock was set back
		{spec.Schedule{Trickle: spec.Auto}, 0, time.Minute, 0},
	} {
		every, left := schedule.TrickleLooks(tc.plan, c, c.Checkpoints.Last.Add(tc.after))
		if every != tc.every || left != tc.left {
			t.Errorf("%+v: a look every %s, with %d left", tc, every, left)
		}
	}
}
