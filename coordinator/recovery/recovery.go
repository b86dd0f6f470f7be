// Package recovery decides what the coordinator does about a cluster whose guests have failed. Observe
// compares the desired state with the observed one, and Decide chooses the next step. Both read no clock
// and do no I/O.
package recovery

import (
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/text"
)

// maxBackOff bounds the pause between two attempts, unless the policy begins with a longer one.
const maxBackOff = 15 * time.Minute

// ErrNoCheckpoint is the reason why a restart fails that has nothing to restart from.
var ErrNoCheckpoint = errors.New("no checkpoint")

// Decision is what to do about a cluster now.
type Decision struct {
	Record  store.Recovery // replaces that of the cluster
	Restart bool           // restart the cluster after that
	Next    time.Time      // when to decide again, unless something changes before; zero: never
}

// Decide returns what to do about a cluster with the specification s and the failure f.
func Decide(c store.Cluster, s *spec.Spec, f Failure, now time.Time) Decision {
	r, policy := c.Recovery, s.Policies.Recovery
	if f.Causes == 0 {
		return Decision{Record: r.Healed()}
	}
	if r.Phase == store.Healthy {
		r.Noticed = now
		if c.Checkpoints.Last.After(r.Tried) && now.Sub(r.Tried) >= policy.ResetAfter {
			r.Attempts = 0
		}
	}
	if !f.Down || r.Failure == "" { // otherwise an attempt has ended the guests, and their failure stays the cause
		r.Failure = store.ClipReason(f.Text)
	}
	switch {
	case policy.Mode == spec.RecoverNever || f.Causes&policy.On == 0:
		r.Phase, r.Reason = store.Ignored, ""
	case policy.Mode == spec.RecoverAsk:
		r.Phase, r.Reason = store.Asked, "the recovery mode is ask"
	case f.Causes&spec.NodeLost != 0 && !f.Down && unfenced(c, s):
		r.Phase, r.Reason = store.Asked, "the guests on the lost node may still reach the world, because they were started without fencing"
	case r.Phase == store.Abandoned:
	case r.Attempts >= policy.Attempts:
		r.Phase, r.Reason = store.Abandoned, crashLoop(r)
	default:
		if r.Phase != store.Pending {
			r.Phase, r.Reason = store.Pending, ""
		}
		if due := Due(r, policy, now); now.Before(due) {
			return Decision{Record: r, Next: due}
		}
		return Decision{Record: r, Restart: true}
	}
	return Decision{Record: r}
}

// unfenced reports whether the policy relies on fencing that the nodes of this incarnation do not do.
func unfenced(c store.Cluster, s *spec.Spec) bool {
	return c.Fencing == fencing.Off && s.Policies.Fencing() != fencing.Off && s.ReachesOutside()
}

func crashLoop(r store.Recovery) string {
	why := fmt.Sprintf("crash loop: the cluster has failed again after %d automatic restarts in a row", r.Attempts)
	if r.Reason != "" {
		why += "; the last one: " + r.Reason
	}
	return store.ClipReason(why)
}

// Due returns when the next attempt for a pending failure is due, which may be now. The first is due at once.
func Due(r store.Recovery, policy spec.Recovery, now time.Time) time.Time {
	pause := time.Duration(0)
	for n := 0; n < r.Attempts && pause < maxBackOff; n++ {
		pause = min(max(2*pause, policy.BackOff), max(maxBackOff, policy.BackOff))
	}
	// A time in the future, by another leader's clock, delays the attempt by one pause at most.
	left := func(since time.Time, pause time.Duration) time.Duration { return pause - now.Sub(since).Abs() }
	return now.Add(max(left(r.Tried, pause), left(r.Refused, policy.BackOff), 0))
}

// Failed returns the record after a restart has failed. A restart that was refused before it changed
// anything, for example for lack of nodes, does not count as an attempt, so it is repeated until it succeeds.
// But no repetition brings a checkpoint back.
func Failed(r store.Recovery, err error, now time.Time) store.Recovery {
	if r.Phase != store.Pending { // an operator has been faster
		return r
	}
	r.Refused, r.Reason = now, store.ClipReason(text.OneLine(err))
	if errors.Is(err, ErrNoCheckpoint) || fault.ClassOf(err) == fault.Corrupt {
		r.Phase = store.Abandoned
	}
	return r
}
