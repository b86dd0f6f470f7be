package coordinator_test

import (
	"strings"
	"testing"
	"time"

	"fermata/coordinator"
)

func TestKeeper_WarnsBeforeAPurge(t *testing.T) {
	const day = 24 * time.Hour
	l, clock := newTimedRig(t, "n1")
	l.change = func(cfg *coordinator.Config) { cfg.PurgeAge = 30 * day }
	c := l.ready(0)
	begun := clock.Now()
	l.await("a warning", func() bool {
		clock.Advance(day)
		return len(c.events("purge-near")) > 0
	})
	if text := c.events("purge-near")[0].GetText(); clock.Since(begun) < 22*day || !strings.Contains(text, "30 days") {
		t.Errorf("after %s: %s", clock.Since(begun), text)
	}
}
