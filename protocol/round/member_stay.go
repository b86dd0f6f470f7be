package round

// stay says what a final round does with its guests after the cut.
//
//	            GuestsKept           Wake, no Prolong in time, abort,           GuestsResumed
//	noStay ───────────────▶ staying ─────────────────────────────────▶ waking ───────────────▶ noStay
//	   ▲                       │     failure, newer round, RunOn
//	   └───── GiveUpGuests ────┘
//
// Before the image is durable, only RunOn leads to waking. Otherwise the round fails, and MemberFailing takes the place
// of waking.
type stay uint8

const (
	noStay  stay = iota
	staying      // no guest has run since its point
	waking       // the guests are being resumed
)

// GuestsKept answers KeepStopped: no guest has run since its point.
func (m *Member) GuestsKept(e Epoch) {
	if e != m.epoch || m.phase != MemberClosed {
		return
	}
	m.phase, m.ticks = MemberResumed, 0
	m.stay, m.stayTicks = staying, m.lease()
	m.replyDone(CallCut)
}

// lease is Options.Stay, rounded down to whole ticks.
func (m *Member) lease() int { return int(m.options.Stay / m.cfg.Tick) }

// Stays reports whether the member has kept all guests stopped since their points in a round (invariant I19).
func (m *Member) Stays(e Epoch) bool { return e == m.epoch && m.stay == staying }

// Stopped reports whether guests may be gated or stopped for a round.
func (m *Member) Stopped() bool { return m.holdsGuests() || m.stay != noStay }

// Prolong lets the guests of a final round stay for another Options.Stay, and reports whether they do. Only the
// coordinator that began the round can do that.
func (m *Member) Prolong(e Epoch, t Token) bool {
	if !m.Stays(e) || t != m.lead || t < m.token {
		return false
	}
	m.stayTicks = m.lease()
	return true
}

// Wake resumes the guests of a final round, if they stay. If the image is not durable yet, the round fails.
func (m *Member) Wake(e Epoch, t Token) {
	if e == m.epoch && t >= m.token {
		m.wake("the coordinator has resumed the guests")
	}
}

// HasResumed reports whether guests run again, or are about to, since the cut of a round.
func (m *Member) HasResumed(e Epoch) bool {
	return e == m.epoch && m.phase >= MemberResumed && m.stay != staying && !m.givenUp
}

// RunOn resumes the guests of a final round, if they stay. The round goes on like an ordinary one, because the image
// was fixed at the cut.
func (m *Member) RunOn(e Epoch, t Token) {
	if m.Stays(e) && t >= m.token {
		m.beginWaking()
	}
}

// GiveUpGuests tells the Member that its guests are about to be ended. If they stay and their image is durable, they
// are never resumed, and it returns true.
func (m *Member) GiveUpGuests() bool {
	if m.stay != staying || m.phase < MemberPersisted {
		return false
	}
	m.stay, m.givenUp = noStay, true
	m.act(DropGuests)
	return true
}

func (m *Member) tickStay() {
	switch m.stay {
	case staying:
		if m.stayTicks--; m.stayTicks <= 0 {
			m.wake("the coordinator was silent for " + m.options.Stay.String() + " while the guests were paused")
		}
	case waking:
		if m.resumeAgain {
			m.resumeAgain = false
			m.act(ResumeGuests)
		}
	}
}

// wake resumes guests that stay, and gives up an image that is not durable yet.
func (m *Member) wake(reason string) {
	switch {
	case m.stay == noStay:
	case m.phase < MemberPersisted:
		m.fail(reason)
	case m.stay == staying:
		m.beginWaking()
	}
}

func (m *Member) beginWaking() {
	m.stay, m.resumeAgain = waking, false
	m.act(ResumeGuests)
}

// woken ends the stay when the guests run.
func (m *Member) woken() {
	if m.stay != waking {
		return
	}
	if m.stay = noStay; m.abortAsked && m.phase == MemberPersisted {
		m.fail(abortedByLead)
		m.finish(Aborted)
	}
}
