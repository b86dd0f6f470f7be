package filler

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPacer_Rests(t *testing.T) {
	const piece = 10 * time.Millisecond
	for name, c := range map[string]struct {
		settings Settings
		demand   bool
		want     time.Duration // from the start of one piece to the next
	}{
		"idle":     {Settings{}, false, piece},
		"demand":   {Settings{}, true, 20 * piece},
		"creating": {Settings{Pace: Yield}, false, 20 * piece},
		"limit":    {Settings{BytesPerSecond: 2000}, true, 500 * time.Millisecond},
		"hurry":    {Settings{BytesPerSecond: 2000, Pace: Hurry}, true, piece},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPacer()
			if p.configure(c.settings); c.demand {
				p.noteDemand()
			}
			var starts [2]time.Time
			for i := range starts {
				p.Pace(t.Context(), 1000, func() {
					starts[i] = time.Now()
					<-time.After(piece)
				})
			}
			if got := starts[1].Sub(starts[0]); got != c.want {
				t.Errorf("%s: %s between two pieces, want %s", name, got, c.want)
			}
		})
	}
}
