package member

import (
	"testing"
	"time"

	"fermata/nodeagent/internal/cputime"
	"fermata/protocol/round"
)

func TestHotPause(t *testing.T) {
	const budget = 10 * time.Second
	for name, tc := range map[string]struct {
		options round.Options
		guests  int
		want    time.Duration
	}{
		"auto":          {round.Options{Cut: round.CutColoured}, 1, time.Second},
		"four guests":   {round.Options{Cut: round.CutColoured}, 4, time.Second / 4},
		"guest timeout": {round.Options{Cut: round.CutColoured, GuestTimeout: time.Second}, 1, time.Second / 4},
		"live":          {round.Options{Cut: round.CutColoured, Mode: round.ModeLive}, 1, 0},
		"barrier":       {round.Options{Cut: round.CutBarrier}, 1, 0},
	} {
		tc.options.PauseBudget = budget
		if got := hotPause(tc.options, tc.guests); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

func TestUsage_CountsOnlyUnusualWaiting(t *testing.T) {
	before := usage{ran: 100 * time.Second, waited: 10 * time.Second, system: 10 * time.Second}
	const tick = cputime.Tick
	for name, tc := range map[string]struct {
		after usage
		want  time.Duration
	}{
		"crowded":            {usage{110 * time.Second, 14 * time.Second, 11 * time.Second}, 3 * time.Second},
		"calmer":             {usage{110 * time.Second, 10 * time.Second, 11*time.Second + tick}, 0},
		"faulting":           {usage{110 * time.Second, 11 * time.Second, 13*time.Second + 2*tick}, 2 * time.Second},
		"a thread has ended": {usage{90 * time.Second, 11 * time.Second, 11 * time.Second}, 0},
	} {
		if got := tc.after.since(before).beyond(before); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

func TestUsage_BlamesNothingForAReadingWithoutVCPUs(t *testing.T) {
	last, begun := usage{ran: time.Hour, system: time.Minute}, usage{ran: time.Hour + time.Second}
	if got := (usage{ran: time.Second}).beyond(begun.since(last)); got != 0 {
		t.Errorf("%s of work count as lost", got)
	}
}
