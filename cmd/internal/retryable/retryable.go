// Package retryable has the one table of the errors after which a client of the coordinator tries again.
package retryable

import (
	"context"
	"slices"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Set is a row of the table: the classes of errors that are retryable for one kind of caller.
type Set []fault.Class

// The table. A new caller takes Transient, unless the reason of another row applies to it. The search for a
// leader, in protocol/client, lies below these callers and goes on after the same classes.
var (
	// Busy is for a call that must not run twice, or whose failure is a result, as in a trial. It was refused, because
	// other work was in its way.
	Busy = Set{fault.Busy}
	// Conflict is for a clean-up, which that other work may also abort.
	Conflict = Busy.with(fault.Aborted)
	// Outage is for a caller that waits for a leader or a node to answer, and takes each answer as final.
	Outage = Set{fault.Unavailable, fault.Unknown, fault.Stale, fault.Deadline}
	// Transient has all that passes without anybody's help.
	Transient = Outage.with(Conflict...)

	// JobCommand is for the command of a job. There a deadline means that a guest has used up its time to boot.
	JobCommand = Transient.without(fault.Deadline)
	// JobCall is for the calls of an attempt. A job that gives up loses its work, so it also waits for space, and
	// repeats what has no class, such as an error of a file system.
	JobCall = Transient.with(fault.NoSpace, fault.Internal)
	// JobWatch is for its looks at the cluster. The next leader may decode a record that this one cannot.
	JobWatch = JobCall.with(fault.Corrupt, fault.Mismatch)
	// JobConsole is for the last output of its guests, which may have their status. If the job is denied that, it has
	// lost its node, and must not take the output for complete.
	JobConsole = Transient.with(fault.Denied, fault.Internal)
	// JobRescue is for the last checkpoint of a job whose leading process was killed, because nobody tries after it.
	// Denied means that the attempt is over.
	JobRescue = Set(fault.Classes()).without(fault.Invalid, fault.Denied)

	// TrialLogin is for a login to a guest under injected faults, which may answer anything while it recovers. Only a
	// mistake in the campaign's file is final.
	TrialLogin = Set(fault.Classes()).without(fault.Invalid, fault.NotFound)
)

func (s Set) with(more ...fault.Class) Set { return slices.Concat(s, more) }

func (s Set) without(final ...fault.Class) Set {
	return slices.DeleteFunc(slices.Clone(s), func(c fault.Class) bool { return slices.Contains(final, c) })
}

// Has reports whether err is retryable. No set has nil.
func (s Set) Has(err error) bool { return slices.Contains(s, fault.ClassOf(err)) }

// Pace says when a call is repeated.
type Pace struct {
	Pause        time.Duration // after the first try
	LongestPause time.Duration // up to which the pauses double; 0: they do not
	Patience     time.Duration // a try that ends later than this after the start is the last; 0: no limit
}

// Retry repeats a call while s has its error. It returns the error of the last try, also if ctx ends, because that
// says more.
func (s Set) Retry(ctx context.Context, p Pace, call func() error) (err error) {
	begun := time.Now()
	_ = wait.Backoff(ctx, p.Pause, max(p.Pause, p.LongestPause), func() (bool, error) {
		err = call()
		return !s.Has(err) || p.Patience > 0 && time.Since(begun) > p.Patience, nil
	})
	return err
}
