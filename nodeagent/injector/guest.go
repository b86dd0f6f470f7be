package injector

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/sentry"
	"fermata/nodeagent/wire"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/yama"
)

// guestKinds are the kinds of faults that need only the guest's processors and memory.
var guestKinds = map[string]guestKind{
	injection.Kill:   {plan: planKill, begin: beginKill, end: endDeafness},
	injection.Pause:  {plan: planPause, begin: cushioned(beginPause), end: endCushion},
	injection.Freeze: {plan: planFreeze, begin: cushioned(beginFreeze), count: countFreeze, end: endFreeze},
	injection.Slow:   {plan: planSlow, begin: cushioned(beginSlow), end: endCushion},
	injection.Reset:  {plan: planReset, begin: beginReset},
	injection.Flip:   {plan: planFlip, begin: beginFlip},
	injection.Clock:  {plan: planClock, begin: beginClock, revert: revertClock},

	injection.KillProcess: {plan: planKillProcess, begin: beginKillProcess, revert: releaseProgram},
}

// drainBudget bounds the wait for a guest to take the frames that are on their way. Only one without a working driver
// needs that long.
const drainBudget = 500 * time.Millisecond

// claimRunState refuses a guest that does not run, or that another fault is going to stop.
func (s *strike) claimRunState(ctx context.Context) error {
	s.Claims = append(s.Claims, "run state")
	l := s.entry.ledger
	if err := l.refuseClaimed(s); err != nil {
		return err
	}
	return s.refuseStalled(ctx)
}

// refuseStalled refuses a guest that is stopped, unless a fault holds it.
func (s *strike) refuseStalled(ctx context.Context) error {
	return s.inTurn(ctx, func(ctx context.Context) error {
		switch status, why, err := s.host().Status(ctx, s.entry.ledger.cluster, s.Guest); {
		case err != nil:
			return err
		case why != "":
			return fault.New(fault.Invalid, "it is paused: %s", why)
		case status != vmm.StatusRunning && !(status == vmm.StatusPaused && s.Guest.Held()):
			return fault.New(fault.Invalid, "it is %s", status)
		}
		return nil
	})
}

// unsavable says why a guest is saved by migration, which does not work at some times.
func (s *strike) unsavable(when string) error {
	if err := yama.Try(s.Guest.Machine.PID()); err != nil {
		return fault.Wrap(fault.Invalid, err, "it could not be saved %s", when)
	}
	return fault.New(fault.Invalid, "its QEMU lacks xen-save-devices-state, and could not save it %s", when)
}

// planHold is for faults that keep the guest stopped, also through checkpoints.
func (s *strike) planHold(ctx context.Context) error {
	if s.Guest.Machine.State().Config.Save == qemu.SaveMigrate { // QEMU refuses to migrate a stopped guest twice
		return s.unsavable("while it is stopped")
	}
	return s.claimRunState(ctx)
}

// refuseUnbootable refuses a guest that would not come back whole after a reset.
func (s *strike) refuseUnbootable() error {
	if missing := s.Guest.Lacked.Missing; missing != "" {
		return fault.New(fault.Invalid, "it cannot boot, because its checkpoint lacked %s", missing)
	}
	if _, registered := s.Guest.ExcludedMemory.Now(); !registered.Empty() {
		return fault.New(fault.Invalid, "it has registered excluded memory, which checkpoints would still leave out "+
			"when the next boot uses it")
	}
	return nil
}

// planDown prepares for down.
func (s *strike) planDown(ctx context.Context) error {
	if _, _, err := s.Guest.Machine.State().Config.Deafness(s.Tag); err != nil {
		return fmt.Errorf("frames cannot be kept from it while it is down: %w", err)
	}
	if err := s.refuseUnbootable(); err != nil {
		return err
	}
	return s.planHold(ctx)
}

// down stops the guest and resets it, so that it boots when the strike is undone. Until then, frames for it are lost.
// Unless whileDown is nil, it is called after the reset.
func (s *strike) down(ctx context.Context, whileDown func(context.Context) error) error {
	m := s.Guest.Machine
	deafen, hear, err := m.State().Config.Deafness(s.Tag)
	if err != nil {
		return err
	}
	for _, call := range hear {
		s.Undo.Commands = append(s.Undo.Commands, sentry.Do(call.Name, call.Arguments))
	}
	if err := s.connectBattery(ctx); err != nil {
		return err
	}
	s.Undo.Resume = true
	if err := s.save(); err != nil {
		return err
	}
	// Before the stop, which makes QEMU discard the frame that it holds and read on.
	if err := s.deafenTaps(); err != nil {
		return err
	}
	for _, call := range deafen {
		if err := m.Command(ctx, call.Name, call.Arguments); err != nil {
			return err
		}
	}
	if err := m.Stop(ctx); err != nil {
		return err
	}
	// Whatever happens later, the guest must not continue where it was on disks that have changed, and neither may a
	// checkpoint of it.
	if err := m.Reset(ctx); err != nil || whileDown == nil {
		return err
	}
	return whileDown(ctx)
}

// standStill pauses the guest until the strike is undone. No frame is lost, and a cut finds all that wait for it.
//
// QEMU discards the frame that it holds when it stops, and then reads and holds one more; see "Draining" in package
// fabric. So both have to be sentinels.
func (s *strike) standStill(ctx context.Context) (err error) {
	s.Undo.Resume = true
	if err := s.save(); err != nil {
		return err
	}
	g, w := s.Guest, s.entry.ledger.in.Wire
	if len(g.NICs) == 0 {
		return g.Machine.Stop(ctx)
	}
	defer func() { err = errors.Join(err, w.Ungate(g)) }()
	if _, err := w.Plane.Gate(ctx, g.Cluster, s.Name, stepBudget); err != nil {
		return wire.Fault(err)
	}
	drain := func(budget time.Duration) (undrained int, _ error) {
		undrained, err := w.Plane.Drain(ctx, g.Cluster, s.Name, budget)
		if errors.Is(err, fabric.ErrNotDrained) { // others hold up the guest's own frames, which the fault cannot wait for
			err = nil
		}
		return undrained, wire.Fault(err)
	}
	undrained, err := drain(drainBudget)
	if err != nil {
		return err
	}
	if err := g.Machine.Stop(ctx); err != nil {
		return err
	}
	if undrained == len(g.NICs) { // it would only wait in vain again
		_, err = drain(time.Millisecond)
	} else {
		_, err = drain(drainBudget)
	}
	return err
}

// hit counts the guest as struck, unless err says that it was not.
func (s *strike) hit(err error) error {
	if err == nil {
		s.Hits = 1
	}
	return err
}

func planKill(ctx context.Context, s *strike) error  { return s.planDown(ctx) }
func beginKill(ctx context.Context, s *strike) error { return s.hit(s.down(ctx, nil)) }

func planPause(ctx context.Context, s *strike) error  { return s.planHold(ctx) }
func beginPause(ctx context.Context, s *strike) error { return s.hit(s.standStill(ctx)) }

func planSlow(_ context.Context, s *strike) error {
	s.Claims, s.Speed = []string{"speed"}, s.Fault.GetSpeed()
	return nil
}

// beginSlow only waits, because the sentry does the work.
func beginSlow(ctx context.Context, s *strike) error { return s.hit(s.sentry.Ready(ctx)) }

func planReset(ctx context.Context, s *strike) error {
	if err := s.refuseUnbootable(); err != nil {
		return err
	}
	return s.claimRunState(ctx)
}

func beginReset(ctx context.Context, s *strike) error { return s.hit(s.Guest.Machine.Reset(ctx)) }
