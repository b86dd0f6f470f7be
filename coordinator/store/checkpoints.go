package store

import "time"

// Checkpoints is what a leader needs to continue the schedule of the leader before it.
type Checkpoints struct {
	Last time.Time     // when the newest checkpoint was begun, automatic or not; zero: there is none
	Cost time.Duration // how long a checkpoint takes until it is durable, averaged over the latest ones
	Lost time.Duration // the work that it takes from the guest that loses most, averaged alike; 0: unknown

	// The same for checkpoints that read everything, and for those that read only changes.
	Full, Incremental Estimate

	Failures int       // automatic checkpoints that have failed in a row since Last
	Tried    time.Time // when the latest of them failed, or something else went wrong; zero: nothing did since Last
	Reason   string    // what went wrong
}

// Taken returns the record after a checkpoint that was begun at this time.
func (c Checkpoints) Taken(begun time.Time, cost time.Duration) Checkpoints {
	if c.Cost > 0 {
		cost = (3*c.Cost + cost) / 4
	}
	c.Last, c.Cost = begun, cost
	return c.Forgiven()
}

// Losing returns the record with the work that a checkpoint has taken from the guests; 0: unknown.
func (c Checkpoints) Losing(lost time.Duration) Checkpoints {
	if c.Lost > 0 && lost > 0 {
		lost = (3*c.Lost + lost) / 4
	}
	c.Lost = lost
	return c
}

// Measured returns the record with the cost of a checkpoint in one of the estimates.
func (c Checkpoints) Measured(full bool, cost time.Duration) Checkpoints {
	if full {
		c.Full = c.Full.With(cost)
	} else {
		c.Incremental = c.Incremental.With(cost)
	}
	return c
}

// Failed returns the record after an automatic checkpoint that failed at this time.
func (c Checkpoints) Failed(at time.Time, reason string) Checkpoints {
	c = c.Noted(at, reason)
	c.Failures++
	return c
}

// Noted returns the record after something else went wrong at this time: a checkpoint was missed,
// or old ones could not be deleted.
func (c Checkpoints) Noted(at time.Time, reason string) Checkpoints {
	c.Tried, c.Reason = at, reason
	return c
}

// Forgiven returns the record without failures.
func (c Checkpoints) Forgiven() Checkpoints {
	c.Failures, c.Tried, c.Reason = 0, time.Time{}, ""
	return c
}

// Estimate predicts a duration from earlier ones, as TCP does for round trips (RFC 6298). The zero value
// knows none.
type Estimate struct {
	Mean      time.Duration `json:"mean_ns"`
	Deviation time.Duration `json:"deviation_ns"`
}

// With returns the estimate after one more measurement.
func (e Estimate) With(d time.Duration) Estimate {
	if e == (Estimate{}) {
		return Estimate{Mean: d, Deviation: d / 2}
	}
	return Estimate{Mean: (3*e.Mean + d) / 4, Deviation: (3*e.Deviation + (e.Mean - d).Abs()) / 4}
}

// Bound returns a duration that is rarely exceeded.
func (e Estimate) Bound() time.Duration { return e.Mean + 2*e.Deviation }

// AtRisk returns how much work a running cluster has done since its newest checkpoint, which was begun at last.
func (c Cluster) AtRisk(last, now time.Time) time.Duration {
	since := last
	if c.Lineage.Begun.After(since) {
		since = c.Lineage.Begun
	}
	if since.IsZero() { // an earlier version has started it
		since = c.Created
	}
	return max(now.Sub(since), 0)
}
