package round

import (
	"fmt"
	"slices"
	"strings"
)

// Budgets limits the duration of each phase of a Lead, in ticks. Every field must be positive.
type Budgets struct {
	Prepare int
	Cut     int // longer than the CutBudget of the members
	Persist int // the only budget that depends on the amount of data
	Decide  int // for the commit, and again for the abort
	Finish  int
}

// LeadConfig describes a round.
type LeadConfig struct {
	Round   ID
	Token   Token
	Members []NodeID
	Options Options
	Budgets Budgets
}

// Lead is the coordinator's state machine for one round. It does no I/O, starts no
// goroutines and reads no clock, so the same inputs always give the same outputs.
//
// Its inputs are Begin (or RecoverLead), Step, Decided, DecideFailed, DecideRefused,
// Tick, Cancel and Fenced. All output comes from Ready.
//
// Concurrency: one goroutine at a time.
type Lead struct {
	cfg     LeadConfig // immutable
	phase   Phase
	outcome Outcome
	reason  string // why the round was aborted, or why its outcome is unknown
	ticks   int    // number of ticks in this phase

	members map[NodeID]*leadMember

	// inDoubt is set when the repository may contain a commit. Then the Lead tells nobody
	// that the round is aborted before the repository has said so. If inDoubt is not set, an
	// abort is decided as soon as it is stored.
	inDoubt bool
	// unheard is set when an answer of the repository was lost. The request may have taken
	// effect, or may still do so.
	unheard     bool
	recorded    bool // the outcome is known to be in the repository
	decideAgain bool // the last answer of the repository was lost, so ask again
	hurried     bool // the operator has cancelled, so wait less for the repository

	out LeadReady
}

type leadMember struct {
	heard bool // the member may know of the round
	done  bool // the member has answered the call of this phase
	again bool // the last answer was lost, so repeat the call
}

// Event is a progress report.
type Event struct {
	Step  Step
	Node  NodeID // empty: the event concerns the whole cluster
	Ended bool   // the step has ended; false: it has begun
	Text  string
}

// LeadResult is the result of a round for the operator.
type LeadResult struct {
	// Outcome is OutcomeNone if the repository did not answer. The outcome is then unknown. A
	// coordinator can find it out later with the stored Record.
	Outcome Outcome
	Reason  string
}

// LeadReady is work for the driver. The package comment explains the order.
type LeadReady struct {
	Persist *Record     // record to store; nil: none
	Decide  Outcome     // outcome to request from the repository; OutcomeNone: none
	Send    []Request   // calls to make; report the result of each with one call of Step
	Events  []Event     // progress to report
	Done    *LeadResult // result of the round; set once, when the outcome is final, unless Fenced was called before
}

func (r LeadReady) empty() bool {
	return r.Persist == nil && r.Decide == OutcomeNone && len(r.Send) == 0 && len(r.Events) == 0 && r.Done == nil
}

// NewLead returns a Lead that waits for Begin. The epoch must be larger than that of
// every earlier round, and no outcome may be recorded for it.
func NewLead(cfg LeadConfig) (*Lead, error) {
	members, err := checkMembers(cfg.Members)
	if err != nil {
		return nil, err
	}
	b := cfg.Budgets
	if min(b.Prepare, b.Cut, b.Persist, b.Decide, b.Finish) <= 0 {
		return nil, fmt.Errorf("budgets %+v: each must be positive: %w", b, ErrInvalid)
	}
	if cfg.Round.Cluster == "" || cfg.Round.Epoch == 0 {
		return nil, fmt.Errorf("round %q: cluster or epoch missing: %w", cfg.Round, ErrInvalid)
	}
	cfg.Members = members
	l := &Lead{cfg: cfg, members: make(map[NodeID]*leadMember, len(members))}
	for _, id := range members {
		l.members[id] = &leadMember{}
	}
	return l, nil
}

// RecoverLead takes over a round of another coordinator from its stored record. The new
// Lead never continues the round. If no coordinator can have asked for a commit, the Lead
// aborts the round by storing the abort. Otherwise it asks the repository to record an
// abort, and accepts a commit that is already recorded. Then it tells the members the
// outcome.
func RecoverLead(rec Record, token Token, budgets Budgets) (*Lead, error) {
	l, err := NewLead(LeadConfig{
		Round: rec.Round, Token: token, Members: rec.Members, Options: rec.Options, Budgets: budgets,
	})
	if err != nil {
		return nil, err
	}
	if token < rec.Token {
		return nil, fmt.Errorf("recover round %s with token %d, which is older than token %d in its record: %w", rec.Round, token, rec.Token, ErrFenced)
	}
	for _, m := range l.members {
		m.heard = true
	}
	l.reason = rec.Reason
	if rec.Outcome != OutcomeNone {
		l.end(rec.Outcome, rec.Recorded)
		return l, nil
	}
	l.inDoubt, l.unheard = rec.MayBeCommitted(), true
	reason := rec.Reason
	if reason == "" {
		reason = fmt.Sprintf("coordinator lost in phase %s", rec.Phase)
	}
	l.abort(reason)
	return l, nil
}

// Begin starts the round.
func (l *Lead) Begin() {
	if l.phase == PhaseIdle {
		l.enter(PhasePrepare)
	}
}

// Phase returns the present phase of the round.
func (l *Lead) Phase() Phase { return l.phase }

// Over reports whether the Lead has finished. Inputs then have no effect.
func (l *Lead) Over() bool { return l.phase == PhaseOver }

// HasReady reports whether Ready has work.
func (l *Lead) HasReady() bool { return !l.out.empty() }

// Ready returns the new work since its last call.
func (l *Lead) Ready() LeadReady {
	r := l.out
	l.out = LeadReady{}
	return r
}

// Step handles the result of a call. Late and repeated answers, and answers from another
// phase, do no harm. Step returns an error if the reply belongs to another round or does not
// come from a member.
func (l *Lead) Step(r Reply) error {
	if r.Round != l.cfg.Round {
		return fmt.Errorf("reply for round %s in round %s: %w", r.Round, l.cfg.Round, ErrStaleEpoch)
	}
	m, ok := l.members[r.From]
	if !ok {
		return fmt.Errorf("reply from %s in round %s: %w", r.From, r.Round, ErrNotMember)
	}
	switch l.phase {
	case PhasePrepare, PhaseCut, PhasePersist:
		l.stepForward(m, r)
	case PhaseAbort, PhaseFinish:
		l.stepFinish(m, r)
	}
	return nil
}

// stepForward handles answers in the phases that can still lead to a commit.
func (l *Lead) stepForward(m *leadMember, r Reply) {
	switch r.Result {
	case ResultFailed:
		// Even if it answers an earlier call: a member that has failed stays failed.
		l.abort(fmt.Sprintf("%s: %s", r.From, r.Reason))
	case ResultUnanswered:
		m.again = m.again || r.Call == l.phase.call() && !m.done
	case ResultDone:
		if r.Call != l.phase.call() || m.done {
			return
		}
		m.done, m.again = true, false
		l.event(Event{Step: l.phase.lastStep(), Node: r.From, Ended: true})
		if l.allDone() {
			l.event(Event{Step: l.phase.lastStep(), Ended: true})
			l.enter(l.phase + 1)
		}
	}
}

// Tick must be called once per tick.
func (l *Lead) Tick() {
	l.ticks++
	switch l.phase {
	case PhasePrepare, PhaseCut, PhasePersist:
		if l.ticks >= l.budget() {
			l.abort(fmt.Sprintf("%s: no answer from %s in time", l.phase, l.missing()))
			return
		}
		l.sendAgain(l.phase.call())
	case PhaseCommit, PhaseAbort:
		l.tickDecide()
	case PhaseFinish:
		if l.ticks >= l.cfg.Budgets.Finish {
			l.over()
			return
		}
		l.sendAgain(CallFinish)
	}
}

// Progressed tells the Lead that a member has made progress with its preparation. The budget of that phase then
// begins again.
func (l *Lead) Progressed() {
	if l.phase == PhasePrepare {
		l.ticks = 0
	}
}

// Cancel aborts the round unless the Lead is already asking the repository for the
// outcome. In that case, it shortens the wait for a repository that does not answer.
func (l *Lead) Cancel(reason string) {
	switch l.phase {
	case PhaseIdle:
		l.reason = reason
		l.done()
		l.phase = PhaseOver
	case PhasePrepare, PhaseCut, PhasePersist:
		l.abort(reason)
	case PhaseCommit, PhaseAbort:
		if !l.hurried {
			l.hurried, l.ticks = true, 0
		}
	}
}

// Fenced tells the Lead that another coordinator leads the cluster. The Lead drops all
// work that Ready has not returned yet, and creates no new work (invariant I5). It also
// returns no result any more.
func (l *Lead) Fenced() {
	l.out = LeadReady{}
	l.phase = PhaseOver
}

// enter begins one of the phases from PhasePrepare to PhaseCommit.
func (l *Lead) enter(p Phase) {
	l.phase, l.ticks = p, 0
	l.persist()
	if p == PhaseCommit {
		l.inDoubt = true
		l.out.Decide = Committed
		l.event(Event{Step: StepCommit})
		return
	}
	l.event(Event{Step: p.firstStep()})
	for _, id := range l.cfg.Members {
		l.members[id].done = false
		l.send(id, p.call())
	}
}

func (l *Lead) send(to NodeID, call Call) {
	m := l.members[to]
	m.heard, m.again = true, false
	r := Request{Call: call, Round: l.cfg.Round, Token: l.cfg.Token, To: to}
	switch call {
	case CallPrepare:
		r.Members, r.Options = l.cfg.Members, l.cfg.Options
	case CallFinish:
		r.Outcome = l.outcome
	}
	l.out.Send = append(l.out.Send, r)
}

// sendAgain repeats the call to the members whose answer was lost.
func (l *Lead) sendAgain(call Call) {
	for _, id := range l.cfg.Members {
		if m := l.members[id]; m.again && !m.done {
			l.send(id, call)
		}
	}
}

func (l *Lead) persist() {
	l.out.Persist = &Record{
		Round: l.cfg.Round, Token: l.cfg.Token, Members: slices.Clone(l.cfg.Members),
		Options: l.cfg.Options, Phase: l.phase, Outcome: l.outcome, Reason: l.reason,
		Recorded: l.recorded,
	}
}

func (l *Lead) event(e Event) { l.out.Events = append(l.out.Events, e) }

// allDone is called for each answer. In the random order of a map, it soon finds a member that is not done.
func (l *Lead) allDone() bool {
	for _, m := range l.members {
		if !m.done {
			return false
		}
	}
	return true
}

// missing returns the names of the members that have not answered.
func (l *Lead) missing() string {
	var names []string
	for _, id := range l.cfg.Members {
		if !l.members[id].done {
			names = append(names, string(id))
		}
	}
	return strings.Join(names, ", ")
}

func (l *Lead) budget() int {
	switch l.phase {
	case PhasePrepare:
		return l.cfg.Budgets.Prepare
	case PhaseCut:
		return l.cfg.Budgets.Cut
	default:
		return l.cfg.Budgets.Persist
	}
}

func (p Phase) call() Call {
	switch p {
	case PhasePrepare:
		return CallPrepare
	case PhaseCut:
		return CallCut
	case PhasePersist:
		return CallPersist
	case PhaseAbort, PhaseFinish:
		return CallFinish
	default:
		return CallNone
	}
}

// firstStep returns the step with which the phase begins.
func (p Phase) firstStep() Step {
	switch p {
	case PhasePrepare:
		return StepPrepare
	case PhaseCut:
		return StepGate
	default:
		return StepPersist
	}
}

// lastStep returns the step with which the phase ends.
func (p Phase) lastStep() Step {
	switch p {
	case PhasePrepare:
		return StepPrepare
	case PhaseCut:
		return StepResume
	default:
		return StepPersist
	}
}
