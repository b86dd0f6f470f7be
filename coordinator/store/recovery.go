package store

import (
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fencing"
	"fermata/protocol/tier"
)

// Lineage says where the state of a cluster's present incarnation comes from.
type Lineage struct {
	Origin uint64 `json:"origin,omitempty"` // epoch of the checkpoint from which it was restarted; 0: none
	// Oldest is the epoch from which on all checkpoints up to Origin are known to be earlier states of Origin.
	Oldest uint64    `json:"oldest,omitempty"`
	Begun  time.Time `json:"begun,omitzero"` // since when it runs; zero: it does not
	// First is the epoch of the cluster's first incarnation; 0: unknown.
	First uint64 `json:"first,omitempty"`
	// Branched is the ID of the checkpoint of another cluster from which this one descends; empty: none.
	Branched string `json:"branched,omitempty"`
}

// Inherited reports whether a checkpoint is one that an earlier cluster of this name has left. Epochs decide, as
// far as they are known, because clocks may step.
func (c Cluster) Inherited(checkpoint uint64, created time.Time) bool {
	if c.Lineage.First != 0 {
		return checkpoint < c.Lineage.First
	}
	return (c.Since == 0 || checkpoint < c.Since) && created.Before(c.Created)
}

// NextLineage returns the lineage of an incarnation that replaces the present one, from a checkpoint. Its
// guests boot afresh if checkpoint is 0.
func (c Cluster) NextLineage(checkpoint uint64) Lineage {
	switch {
	case checkpoint > c.Since && c.Since > 0:
		return Lineage{Origin: checkpoint, Oldest: c.Since}
	case checkpoint > 0 && checkpoint <= c.Since && c.Continues(checkpoint):
		return Lineage{Origin: checkpoint, Oldest: c.Lineage.Oldest}
	default:
		return Lineage{Origin: checkpoint, Oldest: checkpoint}
	}
}

// Continues reports whether a restart from a checkpoint continues the work of the present incarnation.
// That is not so if the guests were booted since, or if an operator has gone back to an older one.
func (c Cluster) Continues(checkpoint uint64) bool {
	return checkpoint > c.Since || c.Lineage.Oldest <= checkpoint && checkpoint <= c.Lineage.Origin
}

// Settle returns a change that puts the cluster's record into a final state.
func Settle(state api.ClusterState, reason string) func(*Cluster) error {
	return func(c *Cluster) error {
		c.State, c.Reason = state, ClipReason(reason)
		return nil
	}
}

// ShouldRun reports whether the desired state of the cluster is running.
func (c Cluster) ShouldRun() bool {
	const running = api.ClusterState_CLUSTER_STATE_RUNNING
	return c.Desired == running || c.Desired == api.ClusterState_CLUSTER_STATE_UNSPECIFIED && c.State == running
}

// AtRest reports whether the cluster was stopped, as far as its nodes have answered.
func (c Cluster) AtRest() bool {
	return !c.ShouldRun() && (c.State == api.ClusterState_CLUSTER_STATE_STOPPED || c.State == api.ClusterState_CLUSTER_STATE_BROKEN)
}

// Recovery is what a leader needs to continue the recovery that the leader before it began.
type Recovery struct {
	Attempts int       `json:"attempts,omitempty"` // automatic restarts in a row
	Tried    time.Time `json:"tried,omitzero"`     // when the latest of them began

	// The rest describes the present failure, if there is one.
	Phase   RecoveryPhase `json:"phase,omitempty"`
	Failure string        `json:"failure,omitempty"`
	Noticed time.Time     `json:"noticed,omitzero"`
	Refused time.Time     `json:"refused,omitzero"` // when a restart has last failed
	Reason  string        `json:"reason,omitempty"` // why the cluster has not been restarted
}

// RecoveryPhase says what becomes of a failure.
type RecoveryPhase string

// The phases.
const (
	Healthy   RecoveryPhase = ""          // no failure is known
	Ignored   RecoveryPhase = "ignored"   // the policy does not cover the failure
	Asked     RecoveryPhase = "asked"     // an operator has to decide
	Pending   RecoveryPhase = "pending"   // the coordinator will restart the cluster
	Abandoned RecoveryPhase = "abandoned" // it has given up
)

// Equal reports whether two records say the same.
func (r Recovery) Equal(o Recovery) bool {
	return r.Attempts == o.Attempts && r.Phase == o.Phase && r.Failure == o.Failure && r.Reason == o.Reason &&
		r.Tried.Equal(o.Tried) && r.Noticed.Equal(o.Noticed) && r.Refused.Equal(o.Refused)
}

// Healed returns the record without the present failure.
func (r Recovery) Healed() Recovery { return Recovery{Attempts: r.Attempts, Tried: r.Tried} }

// Reliability is what the coordinators have seen of a cluster.
type Reliability struct {
	Failures int           `json:"failures,omitempty"`
	Uptime   time.Duration `json:"uptime_ns,omitempty"` // of incarnations that have ended
}

// Uptime returns for how long all incarnations of the cluster have run.
func (c Cluster) Uptime(now time.Time) time.Duration {
	if c.Lineage.Begun.IsZero() {
		return c.Reliability.Uptime
	}
	return c.Reliability.Uptime + max(now.Sub(c.Lineage.Begun), 0)
}

// EndIncarnation records that the present incarnation runs no longer.
func (c *Cluster) EndIncarnation(now time.Time) {
	c.Reliability.Uptime, c.Lineage.Begun = c.Uptime(now), time.Time{}
}

// Successor describes an incarnation that is about to begin.
type Successor struct {
	Epoch       uint64
	Checkpoint  uint64 // from which it is restarted; 0: its guests boot afresh
	Branched    string // ID of another cluster's checkpoint, from which it is restarted instead
	Assignments map[string]string
	Fencing     fencing.Policy
	Attempt     bool // it counts as an automatic restart
}

// Replace records that another incarnation is being started.
func (c *Cluster) Replace(next Successor, now time.Time) {
	if next.Attempt {
		c.Recovery.Attempts, c.Recovery.Tried = c.Recovery.Attempts+1, now
	}
	if c.ShouldRun() { // records of earlier versions say so only by their state
		c.Desired = api.ClusterState_CLUSTER_STATE_RUNNING
	}
	c.EndIncarnation(now)
	c.State, c.Reason = api.ClusterState_CLUSTER_STATE_STARTING, ""
	c.Assignments, c.Fencing, c.Replaced = next.Assignments, next.Fencing, max(c.Fencing, c.Replaced)
	first := c.Lineage.First
	if c.Since == 0 {
		first = next.Epoch
	}
	if next.Checkpoint != 0 {
		next.Branched = c.Lineage.Branched
	}
	c.Since, c.Lineage = next.Epoch, c.NextLineage(next.Checkpoint)
	c.Lineage.First, c.Lineage.Branched = first, next.Branched
	c.Incarnation++
}

// Raised records that the guests of the new incarnation run. The reason for which checkpoints have failed
// before may be gone. The caller changes State.
func (c *Cluster) Raised(automatic bool, now time.Time) {
	c.Desired, c.Lineage.Begun = api.ClusterState_CLUSTER_STATE_RUNNING, now
	c.Checkpoints, c.Recovery, c.Replaced = c.Checkpoints.Forgiven(), c.Recovery.Healed(), fencing.Off
	c.Tier.Ledger, c.Tier.Unprotected = c.Tier.Restarted(c.Since, c.Lineage.Origin), ""
	c.Tier.Brake, c.Waiting = tier.Brake{}, Waiting{}
	if !automatic {
		c.Recovery = Recovery{}
	}
}
