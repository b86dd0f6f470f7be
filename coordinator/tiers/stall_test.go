package tiers

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/protocol/api"
)

func TestUntilStall_TellsProgressFromRepetition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tiers := &Tiers{Clock: clockwork.NewRealClock()}
		ctx, stop := tiers.UntilStall(t.Context(), "web", 90*time.Second)
		defer stop()
		report := tiers.noting("web", func(*api.Event) {})
		for minute, done := range []uint64{1, 2, 3, 3} {
			report(&api.Event{DoneBytes: done})
			if <-time.After(time.Minute); (ctx.Err() != nil) != (minute == 3) {
				t.Errorf("after minute %d: %v", minute, ctx.Err())
			}
		}
	})
}
