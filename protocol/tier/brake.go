package tier

import (
	"cmp"
	"time"
)

// ManyPacks is the number of packs from which a part asks for a drain. Each round lists them all, and a restart reads
// their trailers.
const ManyPacks = 1024

const (
	// The first pause of a Brake is this share of the time between drains, but at most longestFirstPause.
	firstPauseShare   = 16
	longestFirstPause = 30 * time.Second
	// unscheduled stands for the time between drains if none are scheduled.
	unscheduled = 10 * time.Minute
)

// Brake spaces the stable checkpoints that are taken ahead of their schedule, because the tiers have too little room.
// Otherwise they would follow each other at once, and displace all older ones. The zero value allows one.
type Brake struct {
	Last  time.Time     `json:"last"` // when the latest of them has ended, or else begun
	Pause time.Duration `json:"pause_ns"`
}

// Left returns how long the next one has to wait. A clock that was set back delays it by one pause at most.
func (b Brake) Left(now time.Time) time.Duration { return max(b.Pause-now.Sub(b.Last).Abs(), 0) }

// Applied notes that one is needed now. every is the time between drains, or 0. The pause doubles up to that time
// while each is needed about as soon as it is allowed.
func (b Brake) Applied(now time.Time, every time.Duration) Brake {
	every = cmp.Or(every, unscheduled)
	if now.Sub(b.Last) < b.Pause+b.Pause/4 {
		return Brake{now, min(2*b.Pause, every)}
	}
	return Brake{now, min(every/firstPauseShare, longestFirstPause)}
}
