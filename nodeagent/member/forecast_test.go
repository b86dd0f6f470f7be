package member

import (
	"os"
	"testing"
	"time"

	"fermata/nodeagent/internal/cputime"
)

func TestForecast(t *testing.T) {
	const gib, s = 1 << 30, time.Second
	type work struct {
		guest  int
		bytes  int64
		onDisk bool
		takes  []time.Duration // the results of its measurements, all of which must be made
	}
	times := func(all ...time.Duration) []time.Duration { return all }
	for name, c := range map[string]struct {
		atOnce  int // of four guests
		work    []work
		refused bool
	}{
		"surely fits":       {1, []work{{0, gib, false, nil}}, false},
		"a little too long": {1, []work{{0, 100 * gib, false, times(12*s, 11*s)}}, true},
		"far too long":      {1, []work{{0, 100 * gib, false, times(30 * s)}}, true},
		"a hiccup":          {1, []work{{0, 100 * gib, false, times(12*s, 9*s)}}, false},
		"a slow disk":       {1, []work{{0, gib, true, times(30 * s)}}, true},
		"memory and disk":   {1, []work{{0, 4 * gib, false, times(6 * s)}, {0, gib, true, times(6*s, 6*s)}}, true},
		"in turn":           {1, []work{{0, 9 * gib, false, times(6 * s)}, {1, 9 * gib, false, times(6 * s)}}, false},
		"side by side":      {4, []work{{0, 4 * gib, false, times(6 * s)}, {1, 4 * gib, false, times(6*s, 6*s)}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f, guests := newForecast(10*s, 20*gib, 4, c.atOnce), make([]guestCut, 4)
			var refused *guestCut
			for i := range c.work {
				w := &c.work[i]
				measure := func(stored bool) (took time.Duration, _ error) {
					if len(w.takes) == 0 || stored != (w.bytes > 20*gib) {
						t.Fatalf("unexpected measurement of work %d (stored: %t)", i, stored)
					}
					took, w.takes = w.takes[0], w.takes[1:]
					return took, nil
				}
				refused, _, _ = f.add(pausedWork{guest: &guests[w.guest], bytes: w.bytes, onDisk: w.onDisk, measure: measure})
			}
			if (refused != nil) != c.refused {
				t.Errorf("refused: %t, want %t", refused != nil, c.refused)
			}
			for i, w := range c.work {
				if len(w.takes) > 0 {
					t.Errorf("work %d lacks %d measurements", i, len(w.takes))
				}
			}
		})
	}
}

func TestContention_DiscountsOnlyWhatTheGuestsHaveTaken(t *testing.T) {
	const s = time.Second
	before := contention{at: time.Now(), agentWaited: s}
	for _, c := range []struct{ ran, waited, want time.Duration }{
		{0, 9 * s, 100 * s},      // other processes take the processors
		{9 * s, 0, 100 * s},      // the storage is the limit
		{9 * s, 2 * s, 75 * s},   // a quarter of the time
		{90 * s, 90 * s, 50 * s}, // many threads
	} {
		after := contention{before.at.Add(8 * s), c.ran, before.agentWaited + c.waited}
		if got := after.discount(before, 100*s); got != c.want {
			t.Errorf("guests ran for %s, the agent waited for %s: %s, want %s", c.ran, c.waited, got, c.want)
		}
	}
	if _, err := os.Stat("/proc/self/schedstat"); err == nil {
		if ran := cputime.Process(os.Getpid()).Ran; ran <= 0 {
			t.Errorf("this process has run for %s", ran)
		}
	}
}
