package member

import (
	"context"
	"errors"
	"sync"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait"
	"fermata/vmm"
)

// ungateRetry is the time between two attempts to open the ingress of guests if the data plane does
// not answer. The guests are running again by then.
const ungateRetry = time.Second

// resumeGuests ends a cut that has succeeded.
func (s recordedSession) resumeGuests(ctx context.Context) (resumedSession, error) {
	return resumedSession(s), s.tryResume(ctx)
}

// tryResume makes one attempt to resume the guests. The state machine repeats it after an error.
func (s *session) tryResume(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, guest.ResumeBudget)
	defer cancel()
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeResume); err != nil {
		return err
	}
	if err := s.resume(ctx); err != nil {
		if !s.standing() {
			_ = wait.For(ctx, ungateRetry)
		}
		return err
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterResume)
}

// resume resumes all guests that this round has paused and opens the ingress of all guests. If one
// fails, it still tries the others. It may be called at any point of the round, and repeatedly.
func (s *session) resume(ctx context.Context) error {
	errs := make([]error, len(s.guests))
	var wg sync.WaitGroup
	for i, g := range s.guests {
		wg.Go(func() { errs[i] = s.resumeGuest(ctx, g) })
	}
	wg.Wait()
	s.endGates()
	s.endCut()
	s.haste.End()
	return errors.Join(errs...)
}

func (s *session) resumeGuest(ctx context.Context, g *guestCut) error {
	s.abandonSluices(ctx, g)
	if g.phase == runs { // a fault may have closed its ingress since
		g.admitFaults()
		g.Hooks.After()
		return nil
	}
	stood := g.phase == stopped
	if stood {
		g.times.begin(stepContinue)
		switch err := s.endPause(ctx, g); {
		case errors.Is(err, vmm.ErrGone):
			// Its saved state is still valid.
			s.node.Host.Log.Warn("guest ended while it was paused", "cluster", s.cluster.Name, "guest", g.Spec.Name, "error", err)
		case errors.Is(err, vmm.ErrRan):
			if !g.kept {
				g.ran = true
			}
		case err != nil:
			return err
		}
		g.times.begin(stepUngate)
	}
	g.phase = gated
	s.endGates()                       // only now, because it may wait for the data plane
	err := s.node.Wire.Ungate(g.Guest) // before anything else, because the guest is silent until then
	if err == nil {
		g.phase = runs
	}
	defer g.admitFaults() // last, because the watchdog must not resume a guest that a fault has stopped
	defer g.Hooks.After()
	if stood {
		g.times.begin(stepEnd)
		g.Machine.ForgetPause()
		if !g.kept {
			g.times.enter(g.report)
		}
		g.times.log(s.node.Host.Log, "cluster", s.cluster.Name, "epoch", s.epoch, "guest", g.Spec.Name)
		if err := s.node.Watchdog.Release(g.Machine.State().WatchdogPath); err != nil {
			// This does not fail the round: the guest already runs, and the watchdog could do no
			// more.
			s.node.Host.Log.Error("the watchdog does not answer", "error", err)
		}
	}
	return err
}
