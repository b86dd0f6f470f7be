package coordinator_test

import (
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
)

func TestThenStop_ResumesAllGuestsOnceSomeRun(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Persist, after(func() { l.agents["n1"].Wake("web") }))
	release := make(chan struct{})
	var taken *api.Checkpoint
	ended := l.park("n2", coordinatortest.Persist, release, func() (err error) {
		taken, err = c.thenStop(t.Context(), &api.CheckpointRequest{})
		return err
	})
	l.await("the guests of the node that has not stored them to run", func() bool { return !l.agents["n2"].Paused("web") })
	close(release)
	if err := <-ended; err != nil || !strings.Contains(taken.GetNotFinal(), "run") || len(l.committed("web")) != 1 {
		t.Fatalf("%v, %v; want a checkpoint that is not final", taken, err)
	}
	c.wantGoingOn()
}

func TestThenStop_KeepsGuestsThatHaveTheLastCopyOfABaseImage(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n1"].LoseBase("/srv/base.raw")
	taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{})
	warnings := strings.Join(taken.GetWarnings(), "; ")
	if err != nil || taken.GetStopped() || !strings.Contains(warnings, "cannot be restarted without /srv/base.raw") {
		t.Fatalf("%v, %v; want a checkpoint with a warning", taken, err)
	}
	c.wantGoingOn()
}
