package pace

import (
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/round"
)

func TestFlight(t *testing.T) {
	const usual = 5 * time.Second
	for name, c := range map[string]struct {
		done []uint64 // of 100 bytes, reported once a second
		want time.Duration
	}{
		"too early to tell":          {[]uint64{0, 1, 2}, 3 * time.Second},
		"slower than usual":          {[]uint64{0, 5, 10, 15, 20}, 16 * time.Second},
		"hangs near its end":         {[]uint64{0, 99, 99, 99, 99, 99, 99, 99, 99, 99}, 8 * time.Second},
		"hangs before its beginning": {[]uint64{0, 0, 0, 0, 0, 0, 0, 0}, 7 * time.Second},
	} {
		begun := time.Unix(0, 0)
		m, now := New(begun), begun
		for i, done := range c.done {
			now = begun.Add(time.Duration(i) * time.Second)
			m.Note(&api.Event{Step: string(round.StepPersist), Node: "slow", DoneBytes: done, TotalBytes: 100}, now)
		}
		if got := m.Flight(usual, now); got.Rest != c.want || got.Elapsed != now.Sub(begun) {
			t.Errorf("%s: %+v, want a rest of %s", name, got, c.want)
		}
	}
}
