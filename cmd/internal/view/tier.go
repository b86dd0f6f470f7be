package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Tier says how the tiers of the nodes protect a cluster.
type Tier struct {
	NewestID       string            `json:"newest_id"` // of a transient checkpoint; empty: a stable one is newer
	Newest         Instant           `json:"newest"`
	IntervalMs     uint64            `json:"interval_ms"` // also for auto; 0: none are scheduled
	CostMS         float64           `json:"cost_ms"`
	UndrainedBytes uint64            `json:"undrained_bytes"`
	DrainingID     string            `json:"draining_id"`
	Unprotected    string            `json:"unprotected"` // the reason; empty if the cluster is protected
	DrainProblem   string            `json:"drain_problem"`
	Partners       map[string]string `json:"partners"` // by node
}

func ofTier(m *api.TierStatus) *Tier {
	if m == nil {
		return nil
	}
	t := &Tier{
		NewestID: m.GetNewestId(), Newest: instant(m.GetNewestUnixNs()), IntervalMs: m.GetIntervalMs(),
		CostMS: millis(m.GetCostUs()), UndrainedBytes: m.GetUndrainedBytes(), DrainingID: m.GetDrainingId(),
		Unprotected: m.GetUnprotected(), DrainProblem: m.GetDrainProblem(), Partners: map[string]string{},
	}
	maps.Copy(t.Partners, m.GetPartners())
	return t
}

// shownPartners is how many partners a table shows.
const shownPartners = 8

// add adds the tiers to the fields of a table. t may be nil.
func (t *Tier) add(f *render.Fields) {
	if t == nil {
		return
	}
	if t.IntervalMs > 0 {
		f.Add("transient every", (time.Duration(t.IntervalMs) * time.Millisecond).String())
	}
	f.Add("unprotected", t.Unprotected)
	if t.NewestID != "" {
		f.Add("last transient", fmt.Sprintf("%s at %s, %s not drained",
			t.NewestID, render.Time(t.Newest.Time), render.Bytes(t.UndrainedBytes)))
	}
	f.Add("draining", t.DrainingID)
	f.Add("drain problem", t.DrainProblem)
	var pairs []string
	for _, node := range slices.Sorted(maps.Keys(t.Partners)) {
		pairs = append(pairs, node+" on "+t.Partners[node])
	}
	if more := len(pairs) - shownPartners; more > 0 {
		pairs = append(pairs[:shownPartners], fmt.Sprintf("and %d more", more))
	}
	f.Add("second copies", strings.Join(pairs, ", "))
}

// problem describes why the cluster is unprotected, or returns an empty string. t may be nil.
func (t *Tier) problem() string {
	if t == nil || t.Unprotected == "" {
		return ""
	}
	return "unprotected: " + t.Unprotected
}

// NodeTier is where a node keeps transient checkpoints.
type NodeTier struct {
	Dir          string   `json:"dir"`
	SizeBytes    uint64   `json:"size_bytes"` // 0: it only holds copies for a restart
	UsedBytes    uint64   `json:"used_bytes"`
	FailureGroup string   `json:"failure_group"`
	Problem      string   `json:"problem"`
	Clusters     []string `json:"clusters"` // of which it holds parts
}

func ofNodeTier(m *api.NodeTier) *NodeTier {
	if m == nil {
		return nil
	}
	return &NodeTier{
		Dir: m.GetDir(), SizeBytes: m.GetSizeBytes(), UsedBytes: m.GetUsedBytes(), FailureGroup: m.GetFailureGroup(),
		Problem: m.GetProblem(), Clusters: list(slices.Sorted(maps.Keys(m.GetNewest()))),
	}
}

// add adds the tier to the fields of a table. t may be nil.
func (t *NodeTier) add(f *render.Fields) {
	if t == nil {
		return
	}
	f.Add("tier", fmt.Sprintf("%s used of %s in %s", render.Bytes(t.UsedBytes), render.Bytes(t.SizeBytes), t.Dir))
	f.Add("tier holds", strings.Join(t.Clusters, ", "))
	f.Add("tier problem", t.Problem)
	f.Add("failure group", t.FailureGroup)
}
