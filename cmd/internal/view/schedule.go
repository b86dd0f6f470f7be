package view

import (
	"fmt"
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Policy is the output of "cluster policy".
type Policy struct {
	Cluster    string   `json:"cluster"`
	Checkpoint Schedule `json:"checkpoint"`
	Recovery   Recovery `json:"recovery"`
	Tier       *Tier    `json:"tier,omitempty"`
}

// Schedule says when the coordinator takes checkpoints of a cluster, which it keeps, and what has
// become of that.
type Schedule struct {
	Every      string  `json:"every"`               // never, auto or an interval
	IntervalMs uint64  `json:"interval_ms"`         // also for auto; 0: no checkpoints are taken
	Transient  string  `json:"transient,omitempty"` // like Every
	Trickle    string  `json:"trickle,omitempty"`   // likewise
	MTBF       string  `json:"mtbf"`                // mean time between failures, for auto
	Keep       Keep    `json:"keep"`
	Last       Instant `json:"last"` // when the newest checkpoint was begun, automatic or not
	Next       Instant `json:"next"` // when the next one is due; null if the cluster is not running
	CostMs     uint64  `json:"cost_ms"`
	LostMs     uint64  `json:"lost_ms,omitempty"`
	Failures   uint32  `json:"failures"` // automatic checkpoints that have failed in a row
	Reason     string  `json:"reason"`   // why the latest one failed or was missed
}

// Keep says which checkpoints are kept. Without a rule, all are.
type Keep struct {
	Last     uint32 `json:"last"`
	Hourly   uint32 `json:"hourly"`
	Daily    uint32 `json:"daily"`
	Weekly   uint32 `json:"weekly"`
	Labelled bool   `json:"labelled"`

	AfterAutomaticOnly bool `json:"after_automatic_only,omitempty"` // no manual checkpoint leads to a deletion
}

// OfPolicy converts the policy of a cluster.
func OfPolicy(m *api.Cluster) Policy {
	return Policy{
		Cluster: m.GetName(), Checkpoint: ofSchedule(m.GetSchedule()), Recovery: ofRecovery(m.GetRecovery()),
		Tier: ofTier(m.GetTier()),
	}
}

func ofSchedule(m *api.ScheduleStatus) Schedule {
	s, keep := m.GetSchedule(), m.GetSchedule().GetKeep()
	return Schedule{
		Every: s.GetEvery(), IntervalMs: m.GetIntervalMs(), MTBF: s.GetMtbf(), Transient: s.GetTransient(),
		Keep: Keep{
			Last: keep.GetLast(), Hourly: keep.GetHourly(), Daily: keep.GetDaily(), Weekly: keep.GetWeekly(),
			Labelled: keep.GetLabelled(), AfterAutomaticOnly: m.GetKeepAfterAutomaticOnly(),
		},
		Last: instant(m.GetLastUnixNs()), Next: instant(m.GetNextUnixNs()), CostMs: m.GetCostMs(),
		Failures: m.GetFailures(), Reason: m.GetReason(), LostMs: m.GetLostMs(), Trickle: s.GetTrickle(),
	}
}

// WriteTable writes the policy.
func (p Policy) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("cluster", p.Cluster)
	p.Checkpoint.add(&f)
	p.Tier.add(&f)
	f.Add("keep", p.Checkpoint.Keep.text())
	p.Recovery.add(&f, p.Cluster)
	return f.Write(w)
}

// add adds the schedule to the fields of a table.
func (s Schedule) add(f *render.Fields) {
	every := s.Every
	if interval := time.Duration(s.IntervalMs) * time.Millisecond; every == "auto" && interval > 0 {
		every = fmt.Sprintf("auto, now %s", interval.Round(time.Second))
	}
	f.Add("checkpoint every", every)
	if s.Trickle != "" {
		f.Add("trickle", s.Trickle)
	}
	f.Add("last checkpoint", render.Time(s.Last.Time))
	f.Add("next checkpoint", render.Time(s.Next.Time))
	f.Add("problem", s.problem())
}

// problem describes what prevents automatic checkpoints, or returns an empty string.
func (s Schedule) problem() string {
	if s.Failures == 0 {
		return s.Reason
	}
	return fmt.Sprintf("automatic checkpoints fail (%d in a row): %s", s.Failures, s.Reason)
}

func (k Keep) text() string {
	var rules []string
	for _, rule := range []struct {
		name string
		n    uint32
	}{{"last", k.Last}, {"hourly", k.Hourly}, {"daily", k.Daily}, {"weekly", k.Weekly}} {
		if rule.n > 0 {
			rules = append(rules, fmt.Sprintf("%s %d", rule.name, rule.n))
		}
	}
	if k.Labelled {
		rules = append(rules, "labelled")
	}
	if rules == nil {
		return "all"
	}
	if k.AfterAutomaticOnly {
		return strings.Join(rules, ", ") + "; applied only after automatic checkpoints, until the rules are changed"
	}
	return strings.Join(rules, ", ")
}
