package injector

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/nodeagent/internal/battery"
	"fermata/nodeagent/sentry"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm"
	"fermata/vmm/guestagent"
)

const (
	// pingBudget is how long a guest agent may take to show that it is there.
	pingBudget = 10 * time.Second
	// revertBudget is shorter than the time for which a coordinator waits for the end of a fault.
	revertBudget = 6 * time.Second
	// longestStep keeps the time of a guest within 63 bits of nanoseconds.
	longestStep = 100 * 365 * 24 * time.Hour
	// maxProblem bounds a text that comes from a guest, in bytes.
	maxProblem = 300
)

const (
	noBattery    = "its real-time clock has stood still, because QEMU cannot set it"
	maybeStepped = "its clock may have been stepped"
)

// connectBattery keeps the real-time clock going while the guest is down.
func (s *strike) connectBattery(ctx context.Context) error {
	if s.Fault.GetKeepWrites() {
		return nil
	}
	switch now, err := s.Guest.Machine.RealTime(ctx); {
	case err == nil:
		s.Undo.Battery = battery.Read(now)
	case sentry.IsRefusal(err):
		s.Details = append(s.Details, noBattery)
	default:
		return err
	}
	return nil
}

// catchUp sets the real-time clock of a guest that is down, unless a sentry has resumed it.
func (s *strike) catchUp(ctx context.Context) error {
	if s.Undo.Battery == (battery.Clock{}) {
		return nil
	}
	status, err := s.Guest.Machine.Status(ctx)
	if err == nil && status == vmm.StatusPaused {
		err = s.Undo.Battery.CatchUp(ctx, s.Guest.Machine.Command)
	}
	if sentry.IsRefusal(err) {
		s.Details, err = append(s.Details, noBattery), nil
	}
	return err
}

func planClock(ctx context.Context, s *strike) error {
	if !s.Guest.Spec.GetGuestAgent() {
		return fault.WithHint(fault.New(fault.Invalid, "it has no guest agent"),
			"set guest_agent in its specification, and run qemu-guest-agent in it")
	}
	if step := s.Fault.GetStepMs(); step > longestStep.Milliseconds() || step < -longestStep.Milliseconds() {
		return fault.New(fault.Invalid, "a step has at most 100 years")
	}
	if s.Guest.Held() {
		return fault.New(fault.Invalid, "it is stopped: %s", s.Guest.Marks().Reason)
	}
	if s.Fault.GetForMs() > 0 { // it has to run when the step is taken back
		if err := s.claimRunState(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, pingBudget)
	defer cancel()
	return agentFault(guestagent.Agent(s.Guest.Machine.DialAgent).Ping(ctx))
}

func beginClock(ctx context.Context, s *strike) error {
	step := time.Duration(s.Fault.GetStepMs()) * time.Millisecond
	if err := guestagent.Agent(s.Guest.Machine.DialAgent).StepClock(ctx, step); err != nil {
		if !untouched(err) { // it may have done it or still do it, so nobody must ask again
			s.Hits, s.Details = 1, []string{maybeStepped}
		}
		return agentFault(err)
	}
	s.Hits, s.Details = 1, []string{"clock stepped by " + step.String()}
	return nil
}

func untouched(err error) bool { return errors.As(err, new(guestagent.Untouched)) }

// revertClock takes a step back. It asks for that only once, because a guest that has not answered may have done it.
// If hooks keep it from asking, it returns an error, so that it is called again.
func revertClock(ctx context.Context, s *strike) error {
	if s.Fault.GetForMs() == 0 || s.Hits == 0 || s.Late {
		return nil
	}
	if s.Guest.Hooks.Quiesced() {
		return s.awaitHooks()
	}
	s.Late, s.Failure = true, "its clock may still be off"
	if err := s.entry.storeStrike(s); err != nil || slices.Contains(s.Details, maybeStepped) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, revertBudget)
	defer cancel()
	back := -time.Duration(s.Fault.GetStepMs()) * time.Millisecond
	err := guestagent.Agent(s.Guest.Machine.DialAgent).StepClock(ctx, back)
	switch {
	case err == nil:
		s.Failure = ""
	case untouched(err) && s.Guest.Hooks.Quiesced():
		return s.awaitHooks()
	default:
		s.Failure += ": " + agentFault(err).Error()
	}
	return nil
}

// awaitHooks puts revertClock off. It cannot wait, because the checkpoint that ends the hooks needs the guest's turn.
func (s *strike) awaitHooks() error {
	s.Late, s.Failure = false, "its clock is still off, because hooks have quiesced it"
	return fault.WithHint(fault.New(fault.Busy, "%s", s.Failure), "try again after the checkpoint")
}

// agentFault makes the error of a guest agent safe to show.
func agentFault(err error) error {
	if err == nil {
		return nil
	}
	return fault.New(fault.Invalid, "%s", text.Clip(text.Shown(text.OneLine(err)), maxProblem))
}
