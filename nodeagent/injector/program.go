package injector

import (
	"context"
	"encoding/json"
	"time"

	"fermata/protocol/fault"
	"fermata/vmm/guestagent"
)

// mayBeHeld is the State of a kill-process whose program may be waiting for its end.
const mayBeHeld = `"held"`

func planKillProcess(ctx context.Context, s *strike) error {
	if !s.Guest.Spec.GetGuestAgent() {
		return fault.WithHint(fault.New(fault.Invalid, "it is no container, or it has no guest agent"),
			"only the init of a container can kill its program; the fault kill works for any guest")
	}
	if s.Guest.Held() {
		return fault.New(fault.Invalid, "it is stopped: %s", s.Guest.Marks().Reason)
	}
	if err := s.claimRunState(ctx); err != nil { // it has to run when the fault ends
		return err
	}
	s.State = json.RawMessage(mayBeHeld)
	ctx, cancel := context.WithTimeout(ctx, pingBudget)
	defer cancel()
	return agentFault(guestagent.Agent(s.Guest.Machine.DialAgent).Killable(ctx))
}

func beginKillProcess(ctx context.Context, s *strike) error {
	down := time.Duration(s.Fault.GetForMs()) * time.Millisecond
	k, err := guestagent.Agent(s.Guest.Machine.DialAgent).KillProgram(ctx, down)
	switch {
	case err != nil:
		s.Details = []string{"its program may have been killed"}
	case k.Held:
		s.Hits, s.Details = 1, []string{"program killed; it starts when the fault ends"}
	case k.Hit:
		s.Hits, s.State, s.Details = 1, nil, []string{"program killed; its policy restarts it"}
	default:
		s.State, s.Details = nil, []string{"its program was not running"}
	}
	return agentFault(err)
}

// releaseProgram matters for a fault that is cleared. At its regular end, the guest needs no word.
func releaseProgram(ctx context.Context, s *strike) error {
	if string(s.State) != mayBeHeld {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, revertBudget)
	defer cancel()
	if err := guestagent.Agent(s.Guest.Machine.DialAgent).ReleaseProgram(ctx); err != nil && s.entry.left() > 0 {
		s.Failure = "its program may stay down for the whole time of the fault: " + agentFault(err).Error()
	}
	return nil
}
