package round

import (
	"fmt"
	"slices"
	"time"
)

// MemberConfig is the configuration of a Member, which is the same for all rounds.
type MemberConfig struct {
	Cluster string
	Node    NodeID

	// Epoch is the epoch of the checkpoint that the guests were restored from, or zero if they
	// were booted. All rounds up to this epoch are over.
	Epoch Epoch

	// Tick is the time between two calls of Member.Tick. Pause budgets are rounded down to
	// whole ticks, so that guests run early rather than late.
	Tick time.Duration

	// SilenceTicks is the number of ticks for which a member waits for the next call of its
	// coordinator. Then it gives up the round, because the guests' memory is still protected
	// and old contents of pages are buffered. See SilenceBudget. Zero means no limit.
	SilenceTicks int
}

const (
	// MinPauseBudget is the shortest pause budget that a specification may set. A member refuses a
	// budget below its tick, so its tick must not be longer.
	MinPauseBudget = 50 * time.Millisecond

	// SilenceBudget is how long a member waits for the next call of its coordinator. The
	// prepare and cut budgets of the coordinator must be smaller, because it calls no other
	// member while it waits for a slow one.
	SilenceBudget = 5 * time.Minute

	// KeepAlive is the interval at which a coordinator repeats its last call to a member that
	// waits for its turn, or for others to prepare. It is so short that some of these calls may be lost.
	KeepAlive = SilenceBudget / 10
)

// Member is a node's state machine for the rounds of one cluster, one after the
// other. It does no I/O, starts no goroutines and reads no clock.
//
// Its inputs are Step, the events that answer its actions, MarkerFrom, Fence, Tick and
// JournalFailed. All output comes from Ready. A Member ignores events of older rounds
// and events that no longer matter.
//
// Concurrency: one goroutine at a time.
type Member struct {
	cfg   MemberConfig // immutable
	token Token        // largest token seen; only grows
	epoch Epoch        // epoch of the newest round; only grows

	// State of the newest round:
	phase       MemberPhase
	lead        Token // token of the coordinator that began the round
	members     []NodeID
	options     Options
	saved       bool            // the state of all guests is saved
	markers     map[NodeID]bool // members whose marker has arrived
	ticks       int             // ticks since the cut began, or since the coordinator's last call
	outcome     Outcome
	reason      string        // why the round has failed here
	abortAsked  bool          // Finish(aborted) came while guests were stopped
	resumeAgain bool          // guests could not be resumed; try again
	asked       map[Call]bool // calls that are not answered yet
	payload     []byte        // payload of the answer to Persist
	stay        stay
	stayTicks   int  // until guests that stay are resumed
	givenUp     bool // the guests stayed until GiveUpGuests

	unsaved       bool // the state has changed since the last journal
	journalBroken bool // the journal could not be written since the last Tick
	actions       []Action
	replies       []Reply
	handed        MemberReady // the last Ready with a journal
}

// MemberReady is work for the driver. The package comment explains the order.
type MemberReady struct {
	Journal *Journal // journal to write; nil: none
	Actions []Action // actions to carry out, in order
	Replies []Reply  // each answers all open requests with its call and round
}

// NewMember returns a Member that has not heard of any round.
func NewMember(cfg MemberConfig) (*Member, error) {
	if cfg.Cluster == "" || cfg.Node == "" || cfg.Tick <= 0 || cfg.SilenceTicks < 0 {
		return nil, fmt.Errorf("member %+v: %w", cfg, ErrInvalid)
	}
	return &Member{cfg: cfg, epoch: cfg.Epoch, asked: make(map[Call]bool), markers: make(map[NodeID]bool)}, nil
}

// RecoverMember returns a Member in the state of its last journal, after a restart of
// the agent. If the image was not durable yet, the round has failed, and the first Ready
// resumes the guests and discards the image. If the round was committed, the first Ready
// repeats KeepImage.
func RecoverMember(cfg MemberConfig, j Journal) (*Member, error) {
	m, err := NewMember(cfg)
	if err != nil {
		return nil, err
	}
	if j.Cluster != cfg.Cluster {
		return nil, fmt.Errorf("recover cluster %q from the journal of cluster %q: %w", cfg.Cluster, j.Cluster, ErrNotMember)
	}
	m.token, m.lead = j.Token, j.Lead
	if j.Epoch < m.epoch {
		return m, nil // the guests were restored since then, and that round is over
	}
	m.epoch, m.phase, m.outcome, m.payload = j.Epoch, j.Phase, j.Outcome, j.Payload
	switch m.phase {
	case MemberIdle, MemberPersisted:
	case MemberFinished:
		if m.outcome == Committed {
			m.act(KeepImage) // the agent may have died between the journal and this action
		}
	default:
		m.phase = MemberFailing
		m.reason = "agent restarted"
		m.act(ResumeGuests)
		m.act(DiscardImage)
	}
	if j.Stays && m.phase != MemberFailing {
		m.stay = waking
		m.act(ResumeGuests)
	}
	return m, nil
}

// Phase returns the present phase of the member.
func (m *Member) Phase() MemberPhase { return m.phase }

// Epoch returns the epoch of the newest round that the member has heard of.
func (m *Member) Epoch() Epoch { return m.epoch }

// Reason returns why the round has failed on this node, or "" if it has not.
func (m *Member) Reason() string { return m.reason }

// HasReady reports whether Ready has work.
func (m *Member) HasReady() bool {
	if m.journalBroken {
		return m.urgent()
	}
	return len(m.actions) > 0 || len(m.replies) > 0 || m.journalDue()
}

// Ready returns the new work since its last call. It returns no journal while guests are
// stopped or together with ResumeGuests, because resuming guests must not wait for a disk
// (invariant I12). Call Ready until HasReady returns false.
func (m *Member) Ready() MemberReady {
	if m.journalBroken && !m.urgent() {
		return MemberReady{}
	}
	r := MemberReady{Actions: m.actions}
	m.actions = nil
	if slices.ContainsFunc(r.Actions, isResume) {
		return r
	}
	r.Replies, m.replies = m.replies, nil
	if m.journalDue() {
		j := m.Journal()
		r.Journal, m.unsaved = &j, false
		m.handed = r
	}
	return r
}

// journalDue reports whether a journal has to be written and may be written now.
func (m *Member) journalDue() bool {
	return m.unsaved && !m.holdsGuests()
}

// urgent reports whether the driver has to resume guests.
func (m *Member) urgent() bool { return slices.ContainsFunc(m.actions, isResume) }

func isResume(a Action) bool { return a.Kind == ResumeGuests }

// Journal returns the state that must survive a restart of the agent.
func (m *Member) Journal() Journal {
	return Journal{
		Cluster: m.cfg.Cluster, Token: m.token, Epoch: m.epoch, Lead: m.lead,
		Phase: m.phase, Outcome: m.outcome, Payload: m.payload, Stays: m.stay != noStay,
	}
}

// JournalFailed tells the Member that the driver could not write the journal of the last
// Ready, and has therefore done nothing of that Ready. After the next Tick, Ready returns all
// of it again. Until then, it returns work only if that resumes guests.
func (m *Member) JournalFailed() {
	m.actions = append(m.handed.Actions, m.actions...)
	m.replies = append(m.handed.Replies, m.replies...)
	m.handed = MemberReady{}
	m.unsaved, m.journalBroken = true, true
}

// Fence checks the token of a call that is not part of a round, such as a call that creates
// or ends guests. It remembers the token if it is the largest so far. The driver must carry
// out Ready before it executes the call. If Fence returns an error (ErrFenced), the driver
// must refuse the call.
func (m *Member) Fence(t Token) error {
	if t < m.token {
		return fmt.Errorf("token %d is older than %d: %w", t, m.token, ErrFenced)
	}
	if t > m.token {
		m.token, m.unsaved = t, true
	}
	return nil
}

// Step handles a request of the coordinator. Ready returns the answer, perhaps much later.
//
// If Step returns an error, it refuses the request, and Ready returns no answer. Only after
// ErrBusy should the coordinator repeat the request: the member is leaving an older round.
func (m *Member) Step(r Request) error {
	if err := m.step(r); err != nil {
		return fmt.Errorf("%s at %s in round %d (%s): %w", r, m.cfg.Node, m.epoch, m.phase, err)
	}
	return nil
}

func (m *Member) step(r Request) error {
	switch {
	case r.Round.Cluster != m.cfg.Cluster || r.To != m.cfg.Node:
		return ErrNotMember
	case r.Token < m.token:
		return ErrFenced
	case r.Round.Epoch < m.epoch:
		return ErrStaleEpoch
	}
	switch r.Call {
	case CallPrepare:
		return m.stepPrepare(r)
	case CallCut:
		return m.stepCut(r)
	case CallPersist:
		return m.stepPersist(r)
	case CallFinish:
		return m.stepFinish(r)
	default:
		return ErrInvalid
	}
}

// Tick must be called once per tick, even while actions are in progress.
func (m *Member) Tick() {
	m.journalBroken = false
	m.tickStay()
	switch m.phase {
	case MemberCutting, MemberClosing, MemberClosed:
		m.ticks++
		if budget := m.options.CutBudget(); m.ticks >= int(budget/m.cfg.Tick) {
			name := "pause budget"
			if m.options.Cut == CutColoured {
				name = "pause and skew budget"
			}
			m.fail(fmt.Sprintf("%s of %s ended in phase %s%s", name, budget, m.phase, m.unmarked()))
		}
	case MemberFailing:
		if m.resumeAgain {
			m.resumeAgain = false
			m.act(ResumeGuests)
		}
	case MemberPrepared, MemberResumed:
		m.ticks++
		if m.cfg.SilenceTicks > 0 && m.ticks >= m.cfg.SilenceTicks {
			m.fail("coordinator is silent")
		}
	}
}

// fail gives up the round. It resumes guests that may be gated or stopped, and answers all
// open calls. The round can now only abort, because this member will never report its part
// as done (invariant I10).
func (m *Member) fail(reason string) {
	m.act(Abandon)
	if m.Stopped() {
		m.phase = MemberFailing
		m.act(ResumeGuests)
	} else {
		m.phase = MemberFailed
	}
	m.reason, m.resumeAgain, m.stay = reason, false, noStay
	m.act(DiscardImage)
	m.replyFailed()
}

// holdsGuests reports whether guests may be gated or stopped for a cut, or frames may be waiting for
// their cut.
func (m *Member) holdsGuests() bool {
	switch m.phase {
	case MemberCutting, MemberClosing, MemberClosed, MemberFailing:
		return true
	default:
		return false
	}
}

func (m *Member) round() ID { return ID{Cluster: m.cfg.Cluster, Epoch: m.epoch} }

func (m *Member) act(kind ActionKind) {
	a := Action{Kind: kind, Round: m.round()}
	switch kind {
	case PrepareGuests:
		a.Members, a.Options = slices.Clone(m.members), m.options
	case CutGuests, RecordChannels:
		a.Options = m.options
	case SendMarkers:
		a.Members = slices.DeleteFunc(slices.Clone(m.members), func(id NodeID) bool { return id == m.cfg.Node })
	}
	m.actions = append(m.actions, a)
}

// replyDone answers call with ResultDone if it is open.
func (m *Member) replyDone(call Call) {
	if !m.asked[call] {
		return
	}
	delete(m.asked, call)
	r := Reply{Call: call, Round: m.round(), From: m.cfg.Node, Result: ResultDone}
	if call == CallPersist {
		r.Payload = m.payload
	}
	m.replies = append(m.replies, r)
}

// replyFailed answers every open call except Finish with ResultFailed.
func (m *Member) replyFailed() {
	for call := CallPrepare; call <= CallPersist; call++ {
		if m.asked[call] {
			delete(m.asked, call)
			m.replies = append(m.replies, Reply{
				Call: call, Round: m.round(), From: m.cfg.Node, Result: ResultFailed, Reason: m.reason,
			})
		}
	}
}
