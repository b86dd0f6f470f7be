package coordinator_test

import (
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/imageio/prune"
)

// TestSweep_FreesWhatAnEarlierLeaderHasLeft: that one has died between a deletion and its sweep.
func TestSweep_FreesWhatAnEarlierLeaderHasLeft(t *testing.T) {
	l := newRig(t, "n1")
	clock := clockwork.NewFakeClock()
	l.clock = clock
	c := l.ready(0)
	taken := c.taken("web", 1)[0]
	if _, err := prune.Bury(t.Context(), l.repo, "web", taken.GetEpoch()); err != nil {
		t.Fatal(err)
	}
	l.await("the packs are removed", func() bool {
		clock.Advance(time.Minute)
		return l.packFiles("*.pack") == 0
	})
}
