package rounds_test

import (
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/round"
	"fermata/protocol/wait/waittest"
)

func TestResume_LetsARoundInProgressCommit(t *testing.T) {
	f := newRig(t, &book{})
	stay := f.driver.NewStay()
	f.job.Stay, f.job.Options.Cut = stay, round.CutBarrier
	arrived, goOn := make(chan struct{}), make(chan struct{})
	f.agent.Inject(coordinatortest.Persist, coordinatortest.Park(arrived, goOn))
	ended := make(chan error, 1)
	go func() { ended <- f.driver.Run(t.Context(), t.Context(), f.job) }()
	<-arrived
	stay.Resume(t.Context())
	stay.Resume(t.Context())
	waittest.Until(t, time.Minute, "the guests to run", func() bool { return !f.agent.Paused(f.job.Round.Cluster) })
	close(goOn)
	if err := <-ended; err != nil || stay.Paused(t.Context()) == nil {
		t.Errorf("%v; want a checkpoint that is not final", err)
	}
}
