package member

import "fermata/protocol/round"

// phase is a session that has reached a certain point of its round. Each phase is a type. A step is
// a method of the phase that it needs and returns the next phase, so steps in a wrong order do not
// compile. The upper path is a barrier cut, the lower one a coloured cut:
//
//	prepared ─┬─▶ drained ─▶ stopped ─▶ marked ─┬─▶ saved ─▶ recorded ─▶ resumed
//	          └─▶ cut ──────────────────────────┘
//
// If a step returns an error, the phase that it returns is not valid. The worker can then only
// resume the guests and discard the session.
//
// A phase contains only a pointer, so a change of phase allocates no memory while guests are paused.
type phase interface {
	belongsTo(round.Epoch) bool
}

type (
	preparedSession struct{ *session } // the guests run, and their volumes are armed
	drainedSession  struct{ *session } // the guests run, but receive no frames
	stoppedSession  struct{ *session } // the guests are paused
	markedSession   struct{ *session } // the guests are paused, and the markers are sent
	cutSession      struct{ *session } // each guest is saved and runs again
	savedSession    struct{ *session } // the guests are saved, and the markers are sent
	recordedSession struct{ *session } // the frames in flight are recorded
	resumedSession  struct{ *session } // the guests run or stay paused, and their image can be stored
)

// belongsTo reports whether s is the session of the round with the given epoch.
func (s *session) belongsTo(epoch round.Epoch) bool { return s.epoch == uint64(epoch) }
