package status

import (
	"cmp"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// AwaitsBase is why each cluster is unprotected for a while after its start or restart.
const AwaitsBase = "transient checkpoints begin after the next stable one"

// Tier says how the tiers protect a cluster. It returns nil if the cluster does not use them. nodes need not be all.
func Tier(c store.Cluster, plan spec.Schedule, nodes []*api.NodeInfo, now time.Time) *api.TierStatus {
	return tierOf(c, plan, life.Of(c).Up(), lostAmong(nodes), now)
}

func lostAmong(nodes []*api.NodeInfo) func(node string) bool {
	return func(name string) bool {
		return slices.ContainsFunc(nodes, func(n *api.NodeInfo) bool { return !n.GetAlive() && n.GetName() == name })
	}
}

// tierOf is Tier for a cluster whose guests may have finished, so that it no longer works.
func tierOf(c store.Cluster, plan spec.Schedule, works bool, lost func(string) bool, now time.Time) *api.TierStatus {
	t := c.Tier
	if plan.Transient == spec.Never && len(t.Kept) == 0 && t.Draining.Epoch == 0 {
		return nil
	}
	out := &api.TierStatus{
		IntervalMs: uint64(schedule.TransientInterval(plan, c, now).Milliseconds()), CostUs: uint64(t.Cost.Microseconds()),
		UndrainedBytes: schedule.Undrained(c), Partners: t.Partners, DrainProblem: t.DrainProblem,
	}
	if newest, ok := t.Newest(); ok {
		out.NewestId, out.NewestUnixNs = record.ID(c.Name, newest.Epoch), newest.Begun.UnixNano()
	}
	if t.Draining.Epoch != 0 {
		out.DrainingId = record.ID(c.Name, t.Draining.Epoch)
	}
	if plan.Transient == spec.Never || !works {
		return out
	}
	for _, node := range c.Holders() {
		if len(t.Kept) > 0 && lost(node) {
			out.Unprotected = "node " + node + ", which has a copy, is lost"
		}
	}
	if t.Base < c.Since && len(t.Kept) == 0 {
		out.Unprotected = AwaitsBase
	}
	out.Unprotected = cmp.Or(t.Unprotected, out.Unprotected)
	return out
}
