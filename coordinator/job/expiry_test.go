package job

import (
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/store"
)

// steppedClock has a wrong date, and measures durations correctly.
type steppedClock struct {
	clockwork.Clock
	step time.Duration
}

func (c steppedClock) Now() time.Time { return c.Clock.Now().Add(c.step) }

func TestExpiry_IgnoresStepsOfTheClock(t *testing.T) {
	const day = 24 * time.Hour
	for _, tc := range []struct {
		passed, step time.Duration
		expired      bool
	}{{day, 0, false}, {31 * day, 0, true}, {day, 365 * day, false}, {31 * day, 365 * day, true}, {day, -day, false}} {
		clock := clockwork.NewFakeClock()
		j := &Jobs{Clock: steppedClock{clock, tc.step}, Begun: clock.Now(), Expiry: 30 * day}
		last := store.Job{Ended: clock.Now()}
		clock.Advance(tc.passed)
		if expired := !j.Clock.Now().Before(j.expiry(last)); expired != tc.expired {
			t.Errorf("after %s and a step of %s: expired %t", tc.passed, tc.step, expired)
		}
	}
}
