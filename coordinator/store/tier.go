package store

import (
	"maps"
	"slices"
	"time"

	"fermata/protocol/tier"
)

// Tier is what a leader knows about the transient checkpoints of a cluster. Its map and slice are replaced, and never
// changed, so copies may share them.
type Tier struct {
	tier.Ledger
	Partners map[string]string `json:"partners,omitempty"` // of the members of the newest round
	Cost     time.Duration     `json:"cost_ns,omitempty"`  // until one is replicated, averaged over the latest ones
	Urgent   bool              `json:"urgent,omitempty"`   // a drain is due before its time
	Brake    tier.Brake        `json:"brake,omitzero"`

	Unprotected  string `json:"unprotected,omitempty"` // why the latest round has failed, or could not begin
	DrainProblem string `json:"drain_problem,omitempty"`
}

// Holders returns the nodes that may have parts of the cluster's transient checkpoints, sorted by name.
func (c Cluster) Holders() []string {
	names := slices.AppendSeq(c.AssignedNodes(), maps.Keys(c.Tier.Partners))
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(names, maps.Values(c.Tier.Partners)))))
}

// TierKeep returns what a node must keep of the cluster. newest is the highest epoch of which it has a part.
func (c Cluster) TierKeep(newest uint64) tier.Keep {
	keep := c.Tier.Keep()
	if len(c.Tier.Kept) == 0 && !c.ShouldRun() { // no round is in flight, so the rest is of aborted ones
		keep.From = newest + 1
	}
	return keep
}
