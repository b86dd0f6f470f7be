package round

import "slices"

// Queue contains the actions of a Member for a worker that carries them out one at a time. It
// drops the actions that an Abandon or a failed action makes obsolete; see "Driving a Member" in
// the package documentation. The zero Queue is empty.
//
// Concurrency: one goroutine at a time.
type Queue struct {
	waiting []queued
	ready   int    // number of the last call of Add
	current queued // action in progress; ActionNone if there is none
}

// queued is an action with the number of the call of Add that queued it.
type queued struct {
	Action
	ready int
}

// Add queues the actions of one Ready. An Abandon immediately drops the waiting actions of its
// round. cancel reports whether the action in progress also belongs to that round. The caller must
// then cancel that action, and call Done when it has ended.
func (q *Queue) Add(actions []Action) (cancel bool) {
	q.ready++
	for _, a := range actions {
		if a.Kind != Abandon {
			q.waiting = append(q.waiting, queued{a, q.ready})
			continue
		}
		q.waiting = slices.DeleteFunc(q.waiting, func(w queued) bool { return w.Round == a.Round })
		cancel = cancel || q.current.Kind != ActionNone && q.current.Round == a.Round
	}
	return cancel
}

// Next begins the next action. It returns false if no action is waiting or one is in progress.
func (q *Queue) Next() (Action, bool) {
	if len(q.waiting) == 0 || q.current.Kind != ActionNone {
		return Action{}, false
	}
	q.current, q.waiting = q.waiting[0], q.waiting[1:]
	return q.current.Action, true
}

// Overtake takes out a ResumeGuests that waits only for StartPersist, which may take minutes. The worker carries it out
// beside that action, and calls Done for the latter when both have ended.
func (q *Queue) Overtake() (Action, bool) {
	if q.current.Kind != StartPersist || len(q.waiting) == 0 || q.waiting[0].Kind != ResumeGuests {
		return Action{}, false
	}
	a := q.waiting[0].Action
	q.waiting = q.waiting[1:]
	return a, true
}

// Done ends the action in progress. If it has failed, Done drops the later actions of the same
// Ready, except after ResumeGuests: the actions that follow it free the memory of the round.
func (q *Queue) Done(failed bool) {
	if failed && q.current.Kind != ResumeGuests {
		q.waiting = slices.DeleteFunc(q.waiting, func(w queued) bool { return w.ready == q.current.ready })
	}
	q.current = queued{}
}
