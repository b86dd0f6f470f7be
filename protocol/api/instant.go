package api

import "time"

// LongestCutDelay is the longest time for which a node delays its cut to meet the other members.
const LongestCutDelay = time.Second

// SetInstant asks the node to begin its cut at a time, which may have passed. now is the sender's time.
func (x *CutRoundRequest) SetInstant(at, now time.Time) {
	x.AtUnixNs, x.WithinUs = at.UnixNano(), uint64(max(at.Sub(now), 0).Microseconds())
}

// Delay returns how long a node waits before it begins its cut. now is the node's time. If its clock is wrong,
// the node is late by no more than the request was under way, or it does not wait.
func (x *CutRoundRequest) Delay(now time.Time) time.Duration {
	within := time.Duration(min(x.GetWithinUs(), uint64(LongestCutDelay.Microseconds()))) * time.Microsecond
	return max(min(time.Unix(0, x.GetAtUnixNs()).Sub(now), within), 0)
}
