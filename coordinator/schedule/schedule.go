// Package schedule decides when the coordinator takes a checkpoint of a cluster without a
// command. It reads no clock and does no I/O.
package schedule

import (
	"hash/fnv"
	"math"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

const (
	// A checkpoint that failed is tried again after firstRetry, or after the interval if that is
	// shorter. The pause doubles with each failure, up to lastRetry or the interval, whichever is
	// longer.
	firstRetry = time.Minute
	lastRetry  = 15 * time.Minute

	// Clusters with the same interval are spread over maxSpread, or over a tenth of the interval
	// if that is shorter.
	maxSpread = time.Minute

	// presumedCost stands for the cost of a checkpoint until one has been taken.
	presumedCost = 10 * time.Second

	// restFactor is the shortest interval, in durations of a checkpoint, to which little lost work may lead.
	// The storage is shared with other clusters.
	restFactor = 10
)

// Interval returns the time between two checkpoints, or 0 if none are taken. cost is how long a
// checkpoint takes until it is durable; 0: unknown.
//
// For spec.Auto it is √(2·cost·MTBF). With this interval, the time spent on checkpoints and the
// work lost in failures are together the smallest (J. W. Young, 1974). The higher terms of J. T.
// Daly (2006) do not matter here, because failures are much rarer than checkpoints. The duration is
// more than the guests lose; see IntervalOf.
func Interval(s spec.Schedule, cost time.Duration) time.Duration {
	if s.Every != spec.Auto {
		return time.Duration(s.Every)
	}
	if cost <= 0 {
		cost = presumedCost
	}
	best := time.Duration(math.Sqrt(2 * float64(cost) * float64(s.MTBF)))
	return max(best, 2*cost) // if failures are that frequent, leave the guests some time of their own
}

// IntervalOf returns the interval of a cluster with the schedule s.
//
// The cost in Young's formula is the work that the guests lose, if that is known. The time in which they run while
// a checkpoint is stored does not change the best interval (N. H. Vaidya, 1997).
//
// A mean time between failures that is learnt begins as spec.DefaultMTBF, as if the cluster had once failed
// after that time.
func IntervalOf(s spec.Schedule, c store.Cluster, now time.Time) time.Duration {
	s.MTBF = mtbfOf(s, c, now)
	alone := stableInterval(s, c.Checkpoints)
	if s.Transient == spec.Never || c.Tier.Unprotected != "" || TransientInterval(s, c, now) >= alone {
		return alone
	}
	s.MTBF *= severeShare // transient checkpoints cover the other failures
	return stableInterval(s, c.Checkpoints)
}

func stableInterval(s spec.Schedule, k store.Checkpoints) time.Duration {
	if k.Lost <= 0 {
		return Interval(s, k.Cost)
	}
	return max(Interval(s, k.Lost), min(Interval(s, k.Cost), restFactor*k.Cost))
}

// Phase returns the place of a cluster among all clusters, from 0 to 1.
func Phase(cluster string) float64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(cluster)) // never fails
	return float64(h.Sum32()) / math.MaxUint32
}

// State is what is known about the checkpoints of a running cluster.
type State struct {
	Every time.Duration // the interval, which is positive
	Phase float64       // see the function Phase
	Since time.Time     // since when this leader has known that the cluster runs with a schedule
	Done  store.Checkpoints
	Busy  bool // the cluster has to wait for its turn, because of another operation
}

// Action is what to do now.
type Action int

// The actions.
const (
	Wait  Action = iota // nothing
	Begin               // take a checkpoint
	Miss                // record that no checkpoint could be begun for a whole interval
)

// Decide returns what to do now, and when to decide again unless the state changes before. After
// Begin and Miss, the state has changed.
func Decide(s State, now time.Time) (do Action, next time.Time) {
	due := s.Due(now)
	missed := due.Add(s.Every)
	switch {
	case now.Before(due):
		return Wait, due
	case !s.Busy:
		return Begin, now
	case now.Before(missed):
		return Wait, missed
	default:
		return Miss, now
	}
}

// Due returns when the next checkpoint is due. Checkpoints that were missed are not made up for:
// after any delay, one is due. It is due at once, but not for all clusters at the same moment.
func (s State) Due(now time.Time) time.Time {
	spread := time.Duration(s.Phase * float64(min(s.Every/10, maxSpread)))
	due := s.Since.Add(spread)
	if !s.Done.Last.IsZero() {
		due = later(due, past(s.Done.Last, now).Add(s.Every-spread))
	}
	if !s.Done.Tried.IsZero() {
		due = later(due, past(s.Done.Tried, now).Add(backOff(s.Every, s.Done.Failures)))
	}
	return due
}

// backOff returns the pause after a number of failures in a row.
func backOff(every time.Duration, failures int) time.Duration {
	if failures == 0 {
		return 0
	}
	pause, limit := min(every, firstRetry), max(every, lastRetry)
	for ; failures > 1 && pause < limit; failures-- {
		pause *= 2
	}
	return min(pause, limit)
}

// past returns t, or now if t is in the future. The clock may have been set back, and another
// leader's may be ahead.
func past(t, now time.Time) time.Time {
	if t.After(now) {
		return now
	}
	return t
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
