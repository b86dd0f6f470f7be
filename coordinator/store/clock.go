package store

import "time"

// SetBack corrects the times from which pauses are counted, if any of them is in the future: the clock has been set
// back, or that of an earlier leader was ahead. Such a pause would not end. It keeps their order, and reports whether
// it has changed any.
func (c *Cluster) SetBack(now time.Time) (changed bool) {
	times := []*time.Time{
		&c.Checkpoints.Last, &c.Checkpoints.Tried, &c.Recovery.Tried, &c.Recovery.Noticed, &c.Recovery.Refused,
	}
	now = now.Round(0) // compare wall clocks, as for a record that was stored
	var ahead time.Duration
	for _, t := range times {
		ahead = max(ahead, t.Sub(now))
	}
	for _, t := range times {
		if t.After(now) {
			*t = t.Round(0).Add(-ahead)
		}
	}
	return ahead > 0
}
