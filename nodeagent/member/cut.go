package member

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/wire"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// gateAndDrain begins a barrier cut. It closes the ingress of all guests, then waits until each has
// consumed the frames that were in flight to it.
func (s preparedSession) gateAndDrain(ctx context.Context) (next drainedSession, err error) {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeCut); err != nil {
		return next, err
	}
	if err := s.each(ctx, "flush disks", s.askDisks); err != nil {
		return next, err
	}
	if err := s.each(ctx, "wait for faults", keepFaultsOff); err != nil {
		return next, err
	}
	if err := s.each(ctx, "gate", s.gate); err != nil {
		return next, err
	}
	if err := s.each(ctx, "drain", s.drain); err != nil {
		return next, err
	}
	if err := s.each(ctx, "drain", s.shutSlowSluices); err != nil {
		return next, err
	}
	if err := s.each(ctx, "protect", s.rearm); err != nil {
		return next, err
	}
	return drainedSession(s), s.each(ctx, "drain", s.shutSluices)
}

// stopGuests pauses all guests in a barrier cut.
func (s drainedSession) stopGuests(ctx context.Context) (stoppedSession, error) {
	return stoppedSession(s), s.each(ctx, "stop", s.stop)
}

// saveState saves all guests in a barrier cut, while the markers are in flight.
func (s markedSession) saveState(ctx context.Context) (savedSession, error) {
	return savedSession(s), s.each(ctx, "save", s.save)
}

// turnDrain is how long a guest may drain while it holds a turn. A guest that works normally
// consumes its frames within a scheduling delay.
const turnDrain = 50 * time.Millisecond

// cutGuests performs a coloured cut: it pauses, saves and resumes each guest independently.
func (s preparedSession) cutGuests(ctx context.Context) (next cutSession, err error) {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeCut); err != nil {
		return next, err
	}
	turns := semaphore.NewWeighted(int64(s.node.AtOnce))
	return cutSession(s), s.each(ctx, "cut", func(ctx context.Context, g *guestCut) error { return s.cutGuest(ctx, g, turns) })
}

// cutGuest waits for a turn, then closes the guest's ingress, drains, pauses, saves and resumes it.
// The ingress stays open until the guest has a turn, so that the guest is only silent during its
// own cut. On error the guest may still be paused; the caller must resume it.
func (s *session) cutGuest(ctx context.Context, g *guestCut, turns *semaphore.Weighted) error {
	if err := s.askDisks(ctx, g); err != nil { // before the turn, so that a hanging disk delays no other guest
		return err
	}
	if turns.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	hasTurn := true
	defer func() {
		if hasTurn {
			turns.Release(1)
		}
	}()
	if err := s.rearm(ctx, g); err != nil { // does most of the work while the ingress is still open
		return err
	}
	if err := keepFaultsOff(ctx, g); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, s.budget, fault.New(fault.Deadline, "pause budget of %s is used up", s.budget))
	defer cancel()
	if err := s.gate(ctx, g); err != nil {
		return err
	}
	undrained, err := s.drainWithin(ctx, g, min(turnDrain, s.drainBudget()))
	slow := err == nil && undrained > 0 || errors.Is(err, fabric.ErrNotDrained)
	if slow && turnDrain < s.drainBudget() {
		turns.Release(1) // others are cut while this guest drains
		hasTurn = false
		if undrained, err = s.drainWithin(ctx, g, s.drainBudget()-turnDrain); err == nil {
			if hasTurn = turns.Acquire(ctx, 1) == nil; !hasTurn {
				err = context.Cause(ctx)
			}
		}
	}
	if err := s.drained(ctx, g, undrained, err); err != nil {
		return err
	}
	for _, step := range []func(context.Context, *guestCut) error{
		s.shutSlowSluices, s.rearm, s.shutSluices, s.stop, s.save,
	} {
		if err := step(ctx, g); err != nil {
			return err
		}
	}
	if err := s.stood(g); err != nil {
		return err
	}
	return s.resumeGuest(ctx, g)
}

// readyPauseBudget limits how long a round waits for readyPause, on which it does not depend.
const readyPauseBudget = 2 * time.Second

// readyPause does as much of a guest's pause beforehand as its machine can. A lean round does without: that
// work takes QEMU several times as long as it spares the pause.
func (s *session) readyPause(ctx context.Context, g *guestCut) error {
	if !s.gentle() {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, readyPauseBudget)
	defer cancel()
	if err := g.Machine.ReadyPause(limited); err != nil && ctx.Err() == nil {
		s.node.Host.Log.Info("the pause of a guest will be a little longer", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
	}
	return context.Cause(ctx)
}

// stood returns an error if the watchdog may have resumed a guest already, because what was saved
// of it would not be consistent. The agent does not notice that by its ticks if it was itself
// stopped for a while. The watchdog measures real time.
func (s *session) stood(g *guestCut) error {
	if stood := time.Since(g.held); stood > s.budget {
		return fault.New(fault.Deadline, "paused for %s: pause budget of %s is used up", stood, s.budget)
	}
	return nil
}

// gate closes the ingress of a guest.
func (s *session) gate(ctx context.Context, g *guestCut) error {
	if len(g.NICs) > 0 {
		g.phase = gated
		g.times.begin(stepGate)
		early, err := s.node.Wire.Plane.Gate(ctx, s.cluster.Name, g.Spec.Name, s.budget+watchdogSlack)
		if err != nil {
			return s.planeFault(err)
		}
		g.times.begin(stepWait)
		g.report.EarlyUs = uint64(early.Microseconds()) // how long frames of guests that were cut earlier have waited for this cut
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterGate)
}

// askDisks checks that all disks of a guest answer, while the guest still runs. QEMU's stop waits
// for the disks, and neither the agent nor the watchdog can resume the guest before they have
// answered. Half of the pause budget is enough for this flush, because prepare has flushed the
// disks before.
func (s *session) askDisks(ctx context.Context, g *guestCut) error {
	return s.askDisksWithin(ctx, g, s.budget/2)
}

func (s *session) askDisksWithin(ctx context.Context, g *guestCut, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fault.New(fault.Deadline, "no answer within %s; a paused guest would stay paused until its disk answers", limit))
	defer cancel()
	if err := s.node.Lazy.Ready(ctx, g.Guest); err != nil {
		return err
	}
	return guest.MachineFault(g.Machine.FlushDisks(ctx))
}

// drainBudget returns how long a guest may take to drain. A guest that does not drain must leave
// time for the rest of the cut.
func (s *session) drainBudget() time.Duration { return min(s.node.DrainBudget, s.budget/2) }

// drain waits until a guest has consumed the frames that were in flight to it, but not longer than
// the drain budget. The guest runs meanwhile. Frames that it has not consumed are taken back after
// it was paused.
func (s *session) drain(ctx context.Context, g *guestCut) error {
	undrained, err := s.drainWithin(ctx, g, s.drainBudget())
	return s.drained(ctx, g, undrained, err)
}

// drainWithin drains the NICs of a guest, and returns how many of them have not drained within
// budget. It may be called again for the same guest.
func (s *session) drainWithin(ctx context.Context, g *guestCut, budget time.Duration) (undrained uint32, err error) {
	if len(g.NICs) == 0 || g.struck {
		return 0, nil
	}
	g.times.begin(stepDrain)
	n, err := s.node.Wire.Plane.Drain(ctx, s.cluster.Name, g.Spec.Name, budget)
	return uint32(n), err
}

// drained records the result of draining a guest in its report. It returns err or an injected
// failure.
func (s *session) drained(ctx context.Context, g *guestCut, undrained uint32, err error) error {
	if len(g.NICs) > 0 {
		g.times.begin(stepWait)
	}
	g.report.UndrainedNics = undrained
	if err != nil {
		return s.planeFault(err)
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterDrain)
}

// stop pauses a guest and empties its sockets. Frames that the guest has not consumed return to the
// front of those held for it. Frames that it has sent are read and forwarded. After that, the guest
// has passed the cut.
func (s *session) stop(ctx context.Context, g *guestCut) error {
	if err := s.guard(ctx, g); err != nil {
		return err
	}
	g.phase = stopped
	g.times.begin(stepStop)
	switch err := g.Machine.Stop(ctx); {
	case errors.Is(err, vmm.ErrIOError):
		return s.node.Host.StallFault(ctx, s.cluster, g.Guest)
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		// QEMU may be waiting for a slow receiver. Only the pause budget is worth the frame that this may cost.
		_ = wire.FreeWrites(g.Guest)
		return err
	case err != nil:
		return err
	}
	g.report.StoppedUnixNs = g.times.begin(stepReclaim).UnixNano()
	s.openSluices(g)
	if err := awaitLastRead(ctx, g); err != nil {
		return err
	}
	if len(g.NICs) > 0 {
		if err := s.node.Wire.Plane.PassCut(ctx, s.cluster.Name, s.epoch, g.Spec.Name); err != nil {
			return s.planeFault(err)
		}
	}
	g.times.begin(s.between)
	return failpoint.Inject(ctx, failpoint.AgentAfterStop)
}

// awaitLastRead returns when a stopped QEMU has read the one frame of each tap that it still takes. That happens in the
// next turn of its main loop, which may also answer one command, but not two.
func awaitLastRead(ctx context.Context, g *guestCut) error {
	if g.report.UndrainedNics == 0 || len(wire.KernelCards(g.Spec)) == 0 {
		return nil
	}
	for range 2 {
		if _, err := g.Machine.Status(ctx); err != nil {
			return err
		}
	}
	return nil
}

// watchdogSlack is how long the watchdog waits after the agent's own deadline, so that it only acts
// if the agent cannot.
const watchdogSlack = 2 * time.Second

// save saves the state of a paused guest: first its devices, then memory and disks. This order is
// necessary because saving devices may still write to guest memory.
func (s *session) save(ctx context.Context, g *guestCut) (err error) {
	g.hidden, g.registered = g.ExcludedMemory.Now()
	for _, set := range g.hidden {
		g.report.ExcludedBytes += uint64(set.Bytes())
	}
	g.times.begin(stepDevices)
	if g.devices, err = g.Machine.CaptureDevices(ctx); err != nil {
		return err
	}
	g.times.begin(stepOther)
	g.cutConsole()
	if err := failpoint.Inject(ctx, failpoint.AgentAfterSaveDevices); err != nil {
		return err
	}
	for _, v := range g.volumes {
		g.times.begin(v.step)
		// I15: a write of the guest waits no longer than the pause budget.
		instant, err := v.Fix(ctx, s.budget, g.hidden)
		if err != nil {
			return err
		}
		v.instant = instant
	}
	g.times.begin(s.between)
	return failpoint.Inject(ctx, failpoint.AgentAfterSaveMemory)
}
