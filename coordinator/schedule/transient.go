package schedule

import (
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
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
	return Interval(spec.Schedule{Every: s.Transient, MTBF: mtbfOf(s, c, now)}, cost)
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

// withUndrained adds the time for which a direct checkpoint stores what is only in the tiers.
func withUndrained(e store.Estimate, c store.Cluster) store.Estimate {
	if newest, ok := c.Tier.Newest(); ok {
		e.Mean += time.Duration(float64(newest.TierBytes) / float64(newest.Parts) / presumedRate * float64(time.Second))
	}
	return e
}
