package member

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/nodeagent/guest"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

// This file keeps guests paused after the cut of a final round.

const (
	// stayWatch is how long the watchdog leaves such guests to an agent that hangs. A journal can take many seconds on a
	// disk that also takes packs at full speed.
	stayWatch = 30 * time.Second
	// renewEvery is how often the agent renews that time.
	renewEvery = time.Second
)

// refuseStay returns why the guests cannot stay paused while their image is stored, if the round asks for that.
func (s *session) refuseStay() error {
	for _, g := range s.guests {
		switch {
		case s.options.Stay == 0:
		case g.Spec.GetAdopt() != "":
			return fault.New(fault.Invalid, "guest %s is adopted, so only its owner can end it", g.Spec.Name)
		case g.Machine.State().Config.Save == qemu.SaveMigrate:
			return fault.New(fault.Invalid, "the disks of guest %s cannot be read before it runs again", g.Spec.Name)
		}
	}
	return nil
}

// keepStopped ends the cut. The gates of the guests remain closed for as long as renewals has values.
func (s recordedSession) keepStopped(ctx context.Context, renewals <-chan struct{}) (next resumedSession, err error) {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeResume); err != nil {
		return next, err
	}
	defer s.endCut()
	s.keepGates(renewals)
	return resumedSession(s), s.each(ctx, "stay", func(ctx context.Context, g *guestCut) error {
		if err := s.node.Watchdog.Prolong(g.Machine.State().WatchdogPath, stayWatch); err != nil {
			return err
		}
		if still, err := g.Machine.StillPaused(ctx); err != nil {
			return err
		} else if !still { // what was saved of it is not consistent
			return fault.New(fault.Deadline, "another program has resumed it, or its pause budget of %s is used up", s.budget)
		}
		g.kept = true
		g.Hooks.Keep()
		g.times.begin(stepUngate)
		g.times.begin(stepEnd)
		g.times.enter(g.report)
		return s.keepGate(ctx, g)
	})
}

// dropGuests forgets the last round without resuming its guests.
func (w *worker) dropGuests() error {
	if w.session == nil {
		return nil
	}
	w.session.endGates()
	var errs []error
	for _, g := range w.session.guests {
		g.phase = runs
		g.CloseHooks() // it will never answer
		errs = append(errs, w.rounds.node.Watchdog.Release(g.Machine.State().WatchdogPath))
	}
	return errors.Join(append(errs, w.discard())...)
}

// renewWatch shows the watchdog and the data plane that the state machine can still resume the guests that stay.
func (r *Rounds) renewWatch() {
	if !r.member.Stays(r.member.Epoch()) || time.Since(r.renewed) < renewEvery {
		return
	}
	r.renewed = time.Now()
	select {
	case r.worker.renewals <- struct{}{}:
	default:
	}
	for _, g := range r.cluster.Guests() {
		if err := r.node.Watchdog.Prolong(g.Machine.State().WatchdogPath, stayWatch); err != nil {
			r.node.Host.Log.Error("the watchdog does not answer", "error", err)
		}
	}
}

// query runs f on the owner, and returns its result. The actions of earlier inputs have been queued by then.
func query[T any](ctx context.Context, r *Rounds, f func(*round.Member) T) (result T, err error) {
	answer := make(chan T, 1)
	if err := r.ask(ctx, func(m *round.Member) { answer <- f(m) }); err != nil {
		return result, err
	}
	return <-answer, nil
}

// Prolong implements guest.Rounds.
func (r *Rounds) Prolong(ctx context.Context, e round.Epoch, t round.Token) (bool, error) {
	stays, err := query(ctx, r, func(m *round.Member) bool { return m.Prolong(e, t) })
	if !stays {
		return false, err
	}
	return stillPaused(ctx, r.cluster.Guests())
}

// HasResumed reports whether a guest is known to have run or died since the cut of a round.
func (r *Rounds) HasResumed(ctx context.Context, e round.Epoch) bool {
	stays := func(m *round.Member) bool { return m.Stays(e) }
	ran := false
	if stayed, _ := query(ctx, r, stays); stayed { // an error is no evidence
		still, err := stillPaused(ctx, r.cluster.Guests())
		ran = err == nil && !still
	}
	// Guests are given up before they are ended, so this must come second.
	resumed, _ := query(ctx, r, func(m *round.Member) bool { return m.HasResumed(e) || ran && stays(m) })
	return resumed
}

// RunOn resumes the guests of a final round, which goes on like an ordinary one. It does not wait for that.
func (r *Rounds) RunOn(ctx context.Context, e round.Epoch, t round.Token) error {
	return r.ask(ctx, func(m *round.Member) { m.RunOn(e, t) })
}

// resumeMeanwhile carries out the ResumeGuests that overtake the storing of the image, until end is called. They must
// not touch what persist uses.
func (w *worker) resumeMeanwhile(workerCtx context.Context, s resumedSession) (end func()) {
	over := make(chan struct{})
	var resumer sync.WaitGroup
	resumer.Go(func() {
		for {
			w.mu.Lock()
			a, ok := w.queue.Overtake()
			w.mu.Unlock()
			if !ok {
				select {
				case <-w.wake: // run looks at the queue before it waits for this again
					continue
				case <-over:
					return
				}
			}
			if err := s.tryResume(workerCtx); err != nil {
				w.rounds.failed(a.Round.Epoch, a.Kind.Step(), err)
			} else {
				w.rounds.post(func(m *round.Member) { m.GuestsResumed(a.Round.Epoch) })
			}
		}
	})
	return sync.OnceFunc(func() {
		close(over)
		resumer.Wait()
	})
}

// MayStay implements guest.Rounds.
func (r *Rounds) MayStay(ctx context.Context) bool {
	stays, err := query(ctx, r, func(m *round.Member) bool { return m.Stays(m.Epoch()) })
	return stays || err != nil
}

// stillPaused asks QEMU, because the watchdog, a sentry or a person may have resumed a guest.
func stillPaused(ctx context.Context, guests []*guest.Guest) (bool, error) {
	errRan := errors.New("a guest has run")
	var all errgroup.Group
	for _, g := range guests {
		all.Go(func() error {
			switch still, err := g.Machine.StillPaused(ctx); {
			case err != nil && !errors.Is(err, vmm.ErrGone):
				return fmt.Errorf("guest %s: %w", g.Spec.Name, err)
			case !still:
				return errRan
			}
			return nil
		})
	}
	if err := all.Wait(); !errors.Is(err, errRan) {
		return err == nil, err
	}
	return false, nil
}

// Wake implements guest.Rounds.
func (r *Rounds) Wake(ctx context.Context, e round.Epoch, t round.Token) error {
	return wait.Until(ctx, roundTick/5, func() (bool, error) {
		return query(ctx, r, func(m *round.Member) bool {
			m.Wake(e, t)
			return m.Epoch() != e || !m.Stopped()
		})
	})
}

// GiveUpGuests implements guest.Rounds.
func (r *Rounds) GiveUpGuests(ctx context.Context) round.Epoch {
	// The caller goes on to end the guests, even if ctx has ended.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveBudget)
	defer cancel()
	if stayed, _ := query(ctx, r, (*round.Member).GiveUpGuests); !stayed { // after an error, End resumes the guests
		return 0
	}
	e, err := query(ctx, r, (*round.Member).Epoch)
	if err != nil || !r.worker.awaitIdle(ctx) {
		return 0
	}
	if still, _ := stillPaused(ctx, r.cluster.Guests()); !still { // an error is no evidence
		return 0
	}
	return e
}
