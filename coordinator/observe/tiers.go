package observe

import (
	"time"

	"fermata/coordinator/inventory"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

var (
	unprotected = &gauge{
		"fermata_cluster_unprotected", "Clusters that cannot take their transient checkpoints.", []string{"cluster"},
	}
	undrained = &gauge{"fermata_cluster_undrained_bytes", "Data that is only in the tiers.", []string{"cluster"}}
	draining  = &gauge{"fermata_cluster_draining", "Drains that have begun and are not complete.", []string{"cluster"}}
	stuck     = &gauge{"fermata_cluster_drain_failed", "Clusters whose latest drain has failed.", []string{"cluster"}}

	tierBytes   = &gauge{"fermata_tier_bytes", "Space in the tiers of nodes that are alive.", []string{"state"}}
	fullestTier = &gauge{"fermata_tier_fullest_ratio", "Used share of the fullest tier.", nil}
	brokenTier  = &gauge{"fermata_node_tier_unusable", "1 for each node that cannot use its tier.", []string{"node"}}
)

// tiered sums up the clusters of a group that use tiers.
type tiered struct {
	used                                    bool
	unprotected, undrained, draining, stuck float64
}

// awaitsDrain reports whether a cluster has work that has not reached the repository. t may be nil.
func awaitsDrain(t *api.TierStatus) bool {
	return t.GetNewestId() != "" || t.GetDrainingId() != "" || t.GetDrainProblem() != ""
}

// addTier also takes a cluster that has stopped, whose last work is only in the tiers until a drain succeeds.
func (g *group) addTier(c store.Cluster, standing status.Standing, now time.Time) {
	t := standing.Tier
	if t == nil {
		return
	}
	g.tier.used = true
	g.tier.unprotected += truth(standing.Unprotected() != "")
	g.tier.undrained += float64(t.GetUndrainedBytes())
	g.tier.draining += truth(t.GetDrainingId() != "")
	g.tier.stuck += truth(t.GetDrainProblem() != "")
	if !standing.AtWork {
		return
	}
	last := c.Checkpoints.Last // a stable checkpoint also survives the loss of a node
	if newest, ok := c.Tier.Newest(); ok && newest.Begun.After(last) {
		last = newest.Begun
	}
	every := time.Duration(t.GetIntervalMs()) * time.Millisecond
	if t.GetUnprotected() == status.AwaitsBase { // none is due yet
		every = 0
	}
	g.expose(api.LevelTransient, exposureOf(c, last, every, now))
}

func (s scrape) tiered(label string, t tiered) {
	if t.used {
		s.add(unprotected, t.unprotected, label)
		s.add(undrained, t.undrained, label)
		s.add(draining, t.draining, label)
		s.add(stuck, t.stuck, label)
	}
}

func (s scrape) tiers(reports []inventory.Report) {
	var used, free, fullest float64
	for _, r := range reports {
		switch t := r.Node.GetTier(); {
		case r.Lost || t.GetSizeBytes() == 0:
		case t.GetProblem() != "":
			s.add(brokenTier, 1, r.Node.GetName())
		default:
			has, size := float64(t.GetUsedBytes()), float64(t.GetSizeBytes())
			used, free, fullest = used+has, free+max(size-has, 0), max(fullest, has/size)
		}
	}
	s.add(tierBytes, used, "used")
	s.add(tierBytes, free, "free")
	s.add(fullestTier, fullest)
}
