package observe

import (
	"cmp"
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

const (
	// maxNamed bounds the clusters that have series of their own.
	maxNamed = 1000

	// Labels for groups of clusters. No cluster can have such a name.
	jobs   = "(jobs)"
	others = "(others)" // beyond maxNamed

	stable = "stable" // the level of checkpoints in the repository
)

var (
	clusters = &gauge{"fermata_clusters", "Clusters by their state.", []string{"state"}}
	age      = &gauge{
		"fermata_cluster_checkpoint_age_seconds", "Time since the newest checkpoint of at least this level.",
		[]string{"cluster", "level"},
	}
	atRisk = &gauge{
		"fermata_cluster_work_at_risk_seconds", "Time since the newest checkpoint, or since the start if that is later.",
		[]string{"cluster", "level"},
	}
	mostAtRisk = &gauge{
		"fermata_cluster_most_work_at_risk_seconds", "The most work at risk among the clusters that share a label.",
		[]string{"cluster", "level"},
	}
	interval = &gauge{
		"fermata_cluster_checkpoint_interval_seconds", "Time between automatic checkpoints, if there are any.",
		[]string{"cluster", "level"},
	}
	failures = &gauge{
		"fermata_cluster_checkpoint_failures", "Automatic checkpoints that have failed in a row.", []string{"cluster"},
	}
	down = &gauge{
		"fermata_cluster_failed", "Clusters that should run but have failed, by the phase of their recovery.",
		[]string{"cluster", "phase"},
	}
	degraded = &gauge{
		"fermata_cluster_degraded", "Clusters in which a guest is paused or waits, or whose stop has failed.",
		[]string{"cluster"},
	}
)

// exposure is what a cluster would lose at one level.
type exposure struct {
	last     time.Time // of the newest checkpoint; zero: there is none
	atRisk   time.Duration
	interval time.Duration // 0: there is no schedule
}

// exposureOf returns the exposure of a cluster whose newest checkpoint was begun at last.
func exposureOf(c store.Cluster, last time.Time, every time.Duration, now time.Time) *exposure {
	return &exposure{last: last, atRisk: c.AtRisk(last, now), interval: every}
}

// worse returns the exposure that stands for a group: the one that is further behind its schedule. Either may be nil.
func worse(a, b *exposure) *exposure {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}
	scheduled := cmp.Compare(min(a.interval, 1), min(b.interval, 1))
	if cmp.Or(scheduled, cmp.Compare(a.atRisk-2*a.interval, b.atRisk-2*b.interval)) < 0 {
		return b
	}
	return a
}

// group is one cluster, or all that share a label.
type group struct {
	levels   map[string]*exposure
	most     map[string]time.Duration // work at risk, by level
	failures int
	failed   map[string]int // by phase
	stuck    float64
	tier     tiered
}

func (g *group) expose(level string, e *exposure) {
	g.levels[level], g.most[level] = worse(g.levels[level], e), max(g.most[level], e.atRisk)
}

func (g *group) add(c store.Cluster, standing status.Standing, now time.Time) {
	g.stuck += truth(standing.Stuck())
	if g.addTier(c, standing, now); !standing.AtWork {
		return
	}
	g.failures = max(g.failures, c.Checkpoints.Failures)
	if standing.Failure != store.Healthy {
		g.failed[string(standing.Failure)]++
	}
	g.expose(stable, exposureOf(c, c.Checkpoints.Last, schedule.IntervalOf(standing.Schedule, c, now), now))
}

func (s scrape) clusters(records []store.Cluster, plans map[string]status.Plan, heard status.Heard, now time.Time) {
	states := map[api.ClusterState]float64{
		api.ClusterState_CLUSTER_STATE_STOPPED: 0, api.ClusterState_CLUSTER_STATE_RUNNING: 0,
		api.ClusterState_CLUSTER_STATE_BROKEN: 0, api.ClusterState_CLUSTER_STATE_DEGRADED: 0,
		api.ClusterState_CLUSTER_STATE_ENDED: 0, api.ClusterState_CLUSTER_STATE_WAITING: 0,
	}
	groups := map[string]*group{}
	for _, c := range records {
		standing := heard.Standing(c, plans[c.Name], now)
		states[standing.State]++
		label := c.Name
		switch {
		case !standing.AtWork && !standing.Stuck() && !awaitsDrain(standing.Tier):
			continue
		case store.IsJobCluster(c.Name):
			label = jobs
		case len(groups) >= maxNamed:
			label = others
		}
		if groups[label] == nil {
			groups[label] = &group{levels: map[string]*exposure{}, most: map[string]time.Duration{}, failed: map[string]int{}}
		}
		groups[label].add(c, standing, now)
	}
	for state, n := range states {
		s.add(clusters, n, status.Word(state))
	}
	for label, g := range groups {
		s.group(label, g, now)
	}
}

func (s scrape) group(label string, g *group, now time.Time) {
	s.add(failures, float64(g.failures), label)
	s.add(degraded, g.stuck, label)
	s.tiered(label, g.tier)
	for phase, n := range g.failed {
		s.add(down, float64(n), label, phase)
	}
	for level, e := range g.levels {
		s.add(atRisk, e.atRisk.Seconds(), label, level)
		s.add(mostAtRisk, g.most[level].Seconds(), label, level)
		if !e.last.IsZero() {
			s.add(age, max(now.Sub(e.last), 0).Seconds(), label, level)
		}
		if e.interval > 0 {
			s.add(interval, e.interval.Seconds(), label, level)
		}
	}
}
