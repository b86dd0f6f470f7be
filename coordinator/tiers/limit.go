package tiers

import (
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
)

// Limits bound the transient checkpoints of each batch job. Zero means no limit.
type Limits struct {
	Every time.Duration // the shortest time between two
	// While the newest needs more than Bytes, on all nodes together and without its second copy, no other is taken.
	Bytes uint64
}

// of returns the limits of a cluster.
func (l Limits) of(cluster string) Limits {
	if !store.IsJobCluster(cluster) {
		return Limits{}
	}
	return l
}

// CheckSchedule refuses a schedule that a cluster would not be allowed to keep.
func (l Limits) CheckSchedule(cluster string, s spec.Schedule) error {
	least := l.of(cluster).Every
	if s.Transient == spec.Never || s.Transient == spec.Auto || time.Duration(s.Transient) >= least {
		return nil
	}
	return fault.New(fault.Invalid, "transient: %s, but the site allows jobs no less than %s", s.Transient, least)
}

// CheckRound refuses a transient checkpoint that would exceed a limit.
//
// On error: the class is busy if it comes too soon, and no-space if a stable one has to make room first.
func (l Limits) CheckRound(c store.Cluster, now time.Time) error {
	l = l.of(c.Name)
	if newest, ok := c.Tier.Newest(); ok && now.Sub(newest.Begun).Abs() < l.Every {
		return fault.New(fault.Busy, "the site allows a job one transient checkpoint in %s", l.Every)
	}
	if used := schedule.Undrained(c); l.Bytes > 0 && used > l.Bytes {
		return fault.New(fault.NoSpace, "the job has %d MiB in the tiers, and the site allows %d MiB",
			(used+1<<20-1)>>20, l.Bytes>>20)
	}
	return nil
}

// crowded reports whether a cluster has used half of its bytes, so that a drain is due.
func (l Limits) crowded(c store.Cluster) bool {
	return l.of(c.Name).Bytes > 0 && schedule.Undrained(c) > l.Bytes/2
}
