package round

import "strings"

// GuestsPrepared answers PrepareGuests: every guest can be cut.
func (m *Member) GuestsPrepared(e Epoch) {
	if e != m.epoch || m.phase != MemberPreparing {
		return
	}
	m.phase, m.ticks = MemberPrepared, 0
	m.replyDone(CallPrepare)
}

// GuestsStopped answers StopGuests: every guest is stopped, and the fabric has taken in
// every frame that the guests have sent.
func (m *Member) GuestsStopped(e Epoch) {
	if e != m.epoch || m.phase != MemberCutting {
		return
	}
	m.phase = MemberClosing
	m.act(SendMarkers)
	m.act(SaveState)
	m.closeIfComplete()
}

// GuestsCut answers CutGuests: every guest has been cut on its own and runs again.
func (m *Member) GuestsCut(e Epoch) {
	if e != m.epoch || m.phase != MemberCutting {
		return
	}
	m.phase, m.saved = MemberClosing, true
	m.act(SendMarkers)
	m.closeIfComplete()
}

// StateSaved answers SaveState: the device state and the memory image are saved.
func (m *Member) StateSaved(e Epoch) {
	if e != m.epoch || m.phase != MemberClosing {
		return
	}
	m.saved = true
	m.closeIfComplete()
}

// MarkerFrom tells the Member that the marker of another node has arrived. No frame that
// the guests of that node sent before their cut will follow. A marker may arrive before the
// request to cut.
func (m *Member) MarkerFrom(e Epoch, node NodeID) {
	if e != m.epoch || m.phase > MemberClosing {
		return
	}
	m.markers[node] = true
	m.closeIfComplete()
}

// closeIfComplete ends the cut if the state is saved and a marker from every other member
// has arrived. In a barrier cut, the guests run only now: the markers prove that every guest
// of the cluster has stopped (invariant I9). In a coloured cut, they run already.
func (m *Member) closeIfComplete() {
	if m.phase != MemberClosing || !m.saved || !m.allMarked() {
		return
	}
	m.phase = MemberClosed
	m.act(RecordChannels)
	if m.options.Stay > 0 {
		m.act(KeepStopped)
		return
	}
	m.act(ResumeGuests)
}

// allMarked reports whether every other member has sent its marker. It is called for each marker, so it
// counts them before it looks at each member.
func (m *Member) allMarked() bool { return len(m.markers) >= len(m.members)-1 && m.unmarked() == "" }

// unmarked returns the end of an error message that names the members whose marker is missing.
func (m *Member) unmarked() string {
	var names []string
	for _, id := range m.members {
		if id != m.cfg.Node && !m.markers[id] {
			names = append(names, string(id))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return ", no marker from " + strings.Join(names, ", ")
}

// GuestsResumed answers ResumeGuests: every guest runs and its gates are open.
func (m *Member) GuestsResumed(e Epoch) {
	if e != m.epoch {
		return
	}
	switch m.phase {
	case MemberClosed:
		m.phase, m.ticks = MemberResumed, 0
		m.replyDone(CallCut)
	case MemberFailing:
		m.phase = MemberFailed
		if m.abortAsked {
			m.finish(Aborted)
		}
	default:
		m.woken()
	}
}

// PersistDone answers StartPersist: the image is durable in the repository. The journal
// and the answer to Persist contain the payload.
func (m *Member) PersistDone(e Epoch, payload []byte) {
	if e != m.epoch || m.phase != MemberPersisting {
		return
	}
	m.phase = MemberPersisted
	m.payload = payload
	m.unsaved = true
	m.replyDone(CallPersist)
}

// StepFailed tells the Member that an action has failed, or that the round has lost
// something it depends on: a link between nodes, a guest or the capture.
func (m *Member) StepFailed(e Epoch, step Step, reason string) {
	if e != m.epoch {
		return
	}
	switch m.phase {
	case MemberPreparing, MemberPrepared, MemberCutting, MemberClosing, MemberClosed, MemberResumed, MemberPersisting:
		m.fail(step.Explain(reason))
	case MemberFailing:
		m.resumeAgain = m.resumeAgain || step == StepResume
	default:
		m.resumeAgain = m.resumeAgain || m.stay == waking && step == StepResume
		m.wake(step.Explain(reason))
	}
}
