package round

import (
	"fmt"
	"slices"
)

const abortedByLead = "aborted by the coordinator"

func (m *Member) stepPrepare(r Request) error {
	if r.Round.Epoch == m.epoch {
		if m.phase == MemberIdle {
			return ErrStaleEpoch // the guests were restored from this epoch
		}
		if r.Token != m.lead {
			return ErrFenced // only the coordinator that began a round can advance it
		}
		m.asked[CallPrepare] = true
		if m.phase == MemberPrepared {
			m.ticks = 0 // see KeepAlive
		}
		if m.phase != MemberPreparing {
			m.repeat(CallPrepare)
		}
		return nil
	}
	members, err := checkMembers(r.Members)
	if err != nil {
		return err
	}
	if !slices.Contains(members, m.cfg.Node) {
		return ErrNotMember
	}
	if r.Options.PauseBudget < m.cfg.Tick {
		return fmt.Errorf("pause budget %s is less than a tick of %s: %w", r.Options.PauseBudget, m.cfg.Tick, ErrInvalid)
	}
	if err := r.Options.Check(); err != nil {
		return fmt.Errorf("%w: %w", err, ErrInvalid)
	}
	if err := m.leave(r.Round.Epoch); err != nil {
		return err
	}
	m.begin(r, MemberPreparing)
	m.members, m.options = members, r.Options
	m.asked[CallPrepare] = true
	m.act(PrepareGuests)
	return nil
}

func (m *Member) stepCut(r Request) error {
	if err := m.checkForward(r); err != nil {
		return err
	}
	switch m.phase {
	case MemberPreparing:
		return ErrOutOfOrder
	case MemberPrepared:
		m.phase, m.ticks = MemberCutting, 0
		if m.options.Cut == CutColoured {
			m.act(CutGuests)
		} else {
			m.act(GateAndDrain)
			m.act(StopGuests)
		}
		m.asked[CallCut] = true
	case MemberCutting, MemberClosing, MemberClosed:
		m.asked[CallCut] = true
	default:
		if m.phase == MemberResumed {
			m.ticks = 0 // the coordinator is alive, and this member waits for its turn to persist
		}
		m.asked[CallCut] = true
		m.repeat(CallCut)
	}
	return nil
}

func (m *Member) stepPersist(r Request) error {
	if err := m.checkForward(r); err != nil {
		return err
	}
	switch m.phase {
	case MemberPreparing, MemberPrepared, MemberCutting, MemberClosing, MemberClosed:
		return ErrOutOfOrder
	case MemberResumed:
		m.phase = MemberPersisting
		m.act(StartPersist)
		m.asked[CallPersist] = true
	case MemberPersisting:
		m.asked[CallPersist] = true
	default:
		m.asked[CallPersist] = true
		m.repeat(CallPersist)
	}
	return nil
}

// checkForward returns an error unless a call that advances the round comes from the
// coordinator that began it.
func (m *Member) checkForward(r Request) error {
	if r.Round.Epoch > m.epoch || m.phase == MemberIdle {
		return ErrOutOfOrder
	}
	if r.Token != m.lead {
		return ErrFenced
	}
	return nil
}

// repeat answers a repeated call whose work has ended, successfully or not.
func (m *Member) repeat(call Call) {
	switch {
	case m.phase == MemberFailing, m.phase == MemberFailed:
		m.replyFailed()
	case m.phase == MemberFinished && m.outcome != Committed:
		m.reason = "round was aborted"
		m.replyFailed()
	default:
		m.replyDone(call)
	}
}

func (m *Member) stepFinish(r Request) error {
	if r.Outcome != Committed && r.Outcome != Aborted {
		return ErrInvalid
	}
	if r.Round.Epoch > m.epoch {
		// The member has not heard of this round before. Remember that it is over, because
		// a Prepare may still arrive.
		if err := m.leave(r.Round.Epoch); err != nil {
			return err
		}
		m.begin(r, MemberFinished)
		m.outcome = r.Outcome
		m.asked[CallFinish] = true
		m.replyDone(CallFinish)
		return nil
	}
	switch {
	case m.phase == MemberIdle:
		return ErrStaleEpoch
	case m.phase == MemberFinished && m.outcome != r.Outcome:
		return ErrContradiction
	case m.phase != MemberFinished && r.Outcome == Committed && m.phase != MemberPersisted:
		return ErrContradiction
	}
	if r.Token > m.token {
		m.token, m.unsaved = r.Token, true
	}
	m.asked[CallFinish] = true
	switch {
	case m.phase == MemberFinished:
		m.replyDone(CallFinish)
	case r.Outcome == Committed:
		m.act(KeepImage)
		m.finish(Committed)
	case m.phase == MemberFailing:
		m.abortAsked = true
	case m.stay != noStay:
		m.abortAsked = true
		m.wake(abortedByLead)
	case m.holdsGuests():
		m.abortAsked = true
		m.fail(abortedByLead)
	default:
		if m.phase != MemberFailed {
			m.fail(abortedByLead)
		}
		m.finish(Aborted)
	}
	return nil
}

// finish journals the outcome and answers Finish.
func (m *Member) finish(o Outcome) {
	m.phase, m.outcome, m.unsaved = MemberFinished, o, true
	m.payload = nil
	m.replyDone(CallFinish)
}

// leave gives up an unfinished round because a newer one has begun. So the older round has an
// outcome or is set aside, but the member does not know which outcome.
func (m *Member) leave(newer Epoch) error {
	reason := fmt.Sprintf("round %d has begun", newer)
	if m.stay != noStay {
		m.wake(reason)
		return ErrBusy
	}
	switch m.phase {
	case MemberIdle, MemberFinished, MemberFailed:
	case MemberFailing:
		return ErrBusy
	case MemberCutting, MemberClosing, MemberClosed:
		m.fail(reason)
		return ErrBusy
	case MemberPersisted:
		m.act(ForgetImage)
	default:
		m.fail(reason)
	}
	return nil
}

// begin enters a newer round.
func (m *Member) begin(r Request, phase MemberPhase) {
	m.token, m.lead, m.epoch = max(m.token, r.Token), r.Token, r.Round.Epoch
	m.phase, m.outcome, m.reason = phase, OutcomeNone, ""
	m.members, m.options = nil, Options{}
	m.saved, m.abortAsked, m.resumeAgain, m.ticks = false, false, false, 0
	m.payload, m.givenUp = nil, false
	clear(m.markers)
	clear(m.asked)
	m.unsaved = true
}
