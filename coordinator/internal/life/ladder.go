package life

import (
	"errors"
	"time"

	"fermata/protocol/fault"
)

// Rung is a kind of checkpoint with which a cluster is saved before its guests end. The zero value is the best: a final
// one, in the repository.
type Rung struct {
	Ordinary  bool // the guests run on after the cut, which may succeed where a barrier has not
	Transient bool // it goes to the tiers of nodes that stay
}

// Outlook is what is known about the time for saving a cluster. The zero value says that there is no deadline.
type Outlook struct {
	Left   time.Duration // until the deadline
	Stable time.Duration // that a checkpoint in the repository rarely exceeds
	Tiers  bool          // they can take a checkpoint that outlasts the leaving nodes
	Tier   time.Duration // that such a checkpoint takes; 0: unknown
}

// isShort reports whether the repository may be too slow.
func (o Outlook) isShort() bool { return o.Stable > o.Left/2 }

// Ladder chooses one rung after the other for one cluster:
//
//   - It begins with the repository, unless only the tiers seem fast enough, or it has just failed another drain.
//   - After a failure, the repository and the tiers take turns.
//   - An ordinary checkpoint replaces a final one that has exceeded a time limit of its own, such as the pause budget.
//
// Without a deadline, only the last rule leads to a further try: the guests can stay where they are, and an operator
// reads the error.
type Ladder struct {
	Hurried bool    // there is a deadline
	Shared  *Shared // with the drains of other nodes; nil: there are none

	rung     Rung
	failures int
}

// maxFailures bounds the checkpoints that fail. A shutdown should not wait for a hopeless rescue.
const maxFailures = 4

// Next returns the rung to try. It may be called again if that try had to wait for its turn.
func (l *Ladder) Next(o Outlook) Rung {
	if l.failures > 0 {
		return Rung{Ordinary: l.rung.Ordinary, Transient: o.Tiers && !l.rung.Transient}
	}
	ordinary, slow := l.rung.Ordinary, o.isShort()
	if l.Shared != nil && l.Shared.failed != nil {
		ordinary, slow = l.Shared.failed.Ordinary, slow || !l.Shared.failed.Transient
	}
	return Rung{Ordinary: ordinary, Transient: o.Tiers && slow}
}

// ErrOvertaken ends a checkpoint in the repository, because only the tiers can still be in time.
var ErrOvertaken = errors.New("the repository is too slow, so the tiers take over")

// Overtakes reports whether a try in progress is given up for the tiers. began is the outlook with which it began.
// The first try in the repository gets half of the time, because its speed shows only after a while, unless it would
// not have begun with so little time. It keeps the rest as long as it is well in time.
func (l *Ladder) Overtakes(try Rung, began Outlook, left time.Duration, f Flight) bool {
	now := began
	now.Left = left
	return began.Tiers && !try.Transient && l.failures == 0 && (left < began.Left/2 || began.isShort()) &&
		withMargin(f.Rest) > left && now.isKeptLateBy(f)
}

// Failed notes that a try has failed before it ended any guest. It reports whether another follows, and the pause
// before that.
func (l *Ladder) Failed(tried Rung, err error, left time.Duration) (pause time.Duration, again bool) {
	class := fault.ClassOf(err)
	limited := class == fault.Deadline && !errors.Is(err, ErrOvertaken)
	switch {
	case !l.Hurried:
		l.rung.Ordinary = true
		return 0, limited && !tried.Ordinary
	case class == fault.Busy: // no round has begun
		return 0, true
	case left <= 0, class == fault.Invalid && !tried.Transient:
		return 0, false
	}
	failed := Rung{Ordinary: tried.Ordinary || limited, Transient: tried.Transient}
	if l.rung = failed; l.Shared != nil {
		l.Shared.failed = &failed
	}
	l.failures++
	return min(time.Duration(l.failures-1)*2*time.Second, left/10), l.failures < maxFailures
}

// Flight is a checkpoint in progress. The zero value says that there is none.
type Flight struct {
	Elapsed time.Duration
	Rest    time.Duration // that it is expected to need
	Work    time.Duration // the same by its speed alone; 0 if that is unknown, as when it stands still

	Transient bool
	Paced     bool // it leaves processors to the guests, which a final one does not
}

// withMargin allows for the error of an estimate.
func withMargin(d time.Duration) time.Duration { return d * 5 / 4 }

// Expecting returns the outlook with the evidence of a stable checkpoint in progress. The guests may have become
// busier, or the repository slower, than the estimates know. A new checkpoint has to store at least as much.
func (o Outlook) Expecting(f Flight) Outlook {
	o.Stable = max(o.Stable, withMargin(f.Elapsed+f.Rest))
	return o
}

// need returns how long the fastest new checkpoint takes.
func (o Outlook) need() time.Duration {
	if o.Tiers {
		return min(o.Stable, o.Tier)
	}
	return o.Stable
}

// hardlyBegun is the age up to which a checkpoint has no lead over a new one. Without it, automatic checkpoints that
// follow each other at once would keep a rescue waiting.
const hardlyBegun = 500 * time.Millisecond

// haste is how many times faster than a paced checkpoint a final one is hoped to be.
const haste = 3

// Spares reports whether a checkpoint in the background is allowed to go on, instead of being aborted for a new one. A
// rescue never gives up something that would have saved more than it can.
func (o Outlook) Spares(f Flight) bool {
	switch {
	case f.Elapsed < hardlyBegun:
		return false
	case f.Transient && !o.Tiers: // its copies leave with the nodes
		return false
	case f.Paced && f.Work > withMargin(o.Left) && f.Elapsed+f.Work < haste*o.Left: // only a final one may be in time
		return false
	}
	return !o.isKeptLateBy(f)
}

// isKeptLateBy reports whether a new checkpoint is expected to fit now, but no longer after the end of another.
func (o Outlook) isKeptLateBy(f Flight) bool {
	need := o.Expecting(f).need()
	almostOver := f.Rest < need/4 // so little is not worth the risk that the new one fails
	return need <= o.Left && f.Rest+need > o.Left && !almostOver
}
