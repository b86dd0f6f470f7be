package schedule

import (
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/outside"
	"fermata/protocol/tier"
)

const (
	// severeShare says that one in so many failures takes a node together with its partner, so that it needs a stable
	// checkpoint. Copies on other nodes sufficed for 85 % of the failures that A. Moody et al. (SC 2010) have studied.
	severeShare = 6

	// presumedTransientCost stands for the cost of a transient checkpoint until one has been taken.
	presumedTransientCost = 100 * time.Millisecond
)

// TransientInterval returns the time between the transient checkpoints of a cluster, or 0 if none are taken.
func TransientInterval(s spec.Schedule, c store.Cluster, now time.Time) time.Duration {
	cost := c.Tier.Cost
	if cost <= 0 {
		cost = presumedTransientCost
	}
	s.MTBF = mtbfOf(s, c, now)
	best := Interval(spec.Schedule{Every: s.Transient, MTBF: s.MTBF}, cost)
	// The cost is a duration, of which the guests lose only a part. So the formula may leave no room between two drains.
	if stable := stableInterval(s, c.Checkpoints); s.Transient == spec.Auto && stable > 0 {
		return min(best, stable/2)
	}
	return best
}

// mtbfOf returns the mean time between all failures of a cluster.
func mtbfOf(s spec.Schedule, c store.Cluster, now time.Time) time.Duration {
	if s.MTBF != spec.LearnMTBF {
		return s.MTBF
	}
	return (spec.DefaultMTBF + c.Uptime(now)) / time.Duration(1+c.Reliability.Failures)
}

// Undrained returns how many bytes of a cluster are only in the tiers, at most.
func Undrained(c store.Cluster) uint64 {
	newest, _ := c.Tier.Newest()
	return newest.TierBytes
}

// withUndrained adds the time for which a direct checkpoint stores what is only in the tiers. A full checkpoint shows
// whether the repository is slower than presumed. It cannot show the opposite, because it skips zeros.
func withUndrained(e store.Estimate, c store.Cluster) store.Estimate {
	if newest, ok := c.Tier.Newest(); ok {
		bytes := float64(newest.TierBytes)
		presumed := bytes / float64(newest.Parts) / presumedRate * float64(time.Second)
		measured := min(bytes/float64(max(newest.RawBytes, 1)), 1) * float64(c.Checkpoints.Full.Mean)
		e.Mean += time.Duration(max(presumed, measured))
	}
	return e
}

// Early decides about a stable checkpoint that the tiers of a cluster need ahead of its schedule. It returns how long
// that has to wait, or else the brake for the next one. Frames that are held for the next checkpoint cannot wait.
func Early(s *spec.Spec, c store.Cluster, now time.Time) (wait time.Duration, next tier.Brake) {
	if s.Has(outside.HoldReplicated) && !s.Has(outside.Hold) {
		return 0, tier.Brake{}
	}
	if wait = c.Tier.Brake.Left(now); wait > 0 {
		return wait, c.Tier.Brake
	}
	return 0, c.Tier.Brake.Applied(now.Round(0), IntervalOf(s.Policies.Checkpoint, c, now))
}
