package round

// abort aborts the round. If no coordinator can have asked for a commit, the abort is
// decided as soon as it is stored, without the repository: a coordinator must store
// PhaseCommit before it asks for a commit, and the stored abort prevents that. Otherwise
// the repository decides.
func (l *Lead) abort(reason string) {
	l.reason, l.decideAgain = reason, false
	l.out.Send = nil // drop the calls of the previous phase
	l.event(Event{Step: StepAbort, Text: reason})
	if !l.inDoubt {
		l.end(Aborted, false)
		return
	}
	l.phase, l.ticks = PhaseAbort, 0
	l.persist()
	l.out.Decide = Aborted
}

// end enters PhaseFinish and tells the members the outcome, which is final once the record is
// stored.
func (l *Lead) end(o Outcome, recorded bool) {
	step := StepCommit
	if o == Aborted {
		step = StepAbort
	} else {
		l.reason = ""
	}
	l.outcome, l.recorded = o, recorded
	l.phase, l.ticks = PhaseFinish, 0
	l.persist()
	l.event(Event{Step: step, Ended: true})
	l.event(Event{Step: StepFinish})
	l.done()
	for _, m := range l.members {
		m.done, m.again = !m.heard, false
	}
	l.tellAll()
	l.endIfAllTold()
}

// tellAll sends Finish to every member that may know of the round.
func (l *Lead) tellAll() {
	for _, id := range l.cfg.Members {
		if !l.members[id].done {
			l.send(id, CallFinish)
		}
	}
}

// Decided tells the Lead which outcome the repository has recorded for the epoch. It
// differs from the requested one if another coordinator was first.
func (l *Lead) Decided(o Outcome) {
	if l.phase != PhaseCommit && l.phase != PhaseAbort || o == OutcomeNone {
		return
	}
	if o == Aborted && l.phase == PhaseCommit {
		l.reason = "aborted by another coordinator"
	}
	l.end(o, true)
}

// DecideFailed tells the Lead that the repository returned no outcome. The record may or
// may not have been written. The Lead asks again at the next tick.
func (l *Lead) DecideFailed(reason string) {
	switch l.phase {
	case PhaseCommit:
		l.unheard, l.decideAgain = true, true
	case PhaseAbort:
		l.decideAgain = true
	default:
		return
	}
	l.event(Event{Step: l.decideStep(), Text: reason})
}

// DecideRefused tells the Lead that the repository cannot create the record, for example
// because it is full or read-only, and that the request will never take effect. The Lead
// then aborts the round. If all earlier requests were answered as well, no commit can
// still happen, and the abort is decided as soon as it is stored.
func (l *Lead) DecideRefused(reason string) {
	if l.phase == PhaseCommit {
		l.inDoubt = l.unheard
		l.abort(reason)
		return
	}
	l.DecideFailed(reason)
}

func (l *Lead) decideStep() Step {
	if l.phase == PhaseCommit {
		return StepCommit
	}
	return StepAbort
}

func (l *Lead) tickDecide() {
	if l.ticks >= l.decideBudget() {
		if l.phase == PhaseCommit {
			// Safe even if the commit was recorded, because the repository then returns it.
			l.abort("the repository did not record the commit in time")
			return
		}
		l.reason = "the repository did not answer: " + l.reason
		l.done()
		l.over() // the round is set aside, and a coordinator finds out its outcome later
		return
	}
	if l.decideAgain {
		l.decideAgain = false
		if l.phase == PhaseCommit {
			l.out.Decide = Committed
		} else {
			l.out.Decide = Aborted
		}
	}
}

// decideBudget returns how many ticks the repository has to answer in this phase.
func (l *Lead) decideBudget() int {
	if l.hurried {
		return min(l.cfg.Budgets.Decide, l.cfg.Budgets.Finish)
	}
	return l.cfg.Budgets.Decide
}

// stepFinish handles the acknowledgements of the outcome.
func (l *Lead) stepFinish(m *leadMember, r Reply) {
	if r.Call != CallFinish || m.done {
		return
	}
	switch r.Result {
	case ResultUnanswered:
		m.again = true
		return
	case ResultDone, ResultFailed:
		// A member that refuses has moved on to another round or coordinator, and does not
		// need the outcome of this one.
		m.done, m.again = true, false
		l.event(Event{Step: StepFinish, Node: r.From, Ended: true, Text: r.Reason})
	}
	l.endIfAllTold()
}

func (l *Lead) endIfAllTold() {
	if l.phase == PhaseFinish && l.allDone() {
		l.event(Event{Step: StepFinish, Ended: true})
		l.over()
	}
}

func (l *Lead) over() {
	l.phase = PhaseOver
	l.persist()
}

func (l *Lead) done() {
	l.out.Done = &LeadResult{Outcome: l.outcome, Reason: l.reason}
}
