package observe

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"fermata/coordinator/inventory"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/tier"
)

var now = time.Unix(1e9, 0)

// running returns a cluster that has run for an hour, and whose newest checkpoint has an age.
func running(name, every string, age time.Duration) store.Cluster {
	c := store.Cluster{
		Name: name, State: api.ClusterState_CLUSTER_STATE_RUNNING, Lineage: store.Lineage{Begun: now.Add(-time.Hour)},
		Spec: fmt.Appendf(nil, "name: %s\nguests: [{name: g, memory: 16MiB, kernel: /k}]\n"+
			"policies: {checkpoint: {every: %s}}\n", name, every),
	}
	if age > 0 {
		c.Checkpoints.Last = now.Add(-age)
	}
	if store.IsJobCluster(name) {
		c.Job = store.Job{UID: 1000, ID: "1", Attempt: 1}
	}
	return c
}

var heard = status.HeardOf([]inventory.Report{
	{Node: &api.NodeInfo{Name: "alive"}}, {Node: &api.NodeInfo{Name: "lost"}, Lost: true},
})

func collector(records ...store.Cluster) prometheus.Collector {
	return prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		scrape{to, map[*gauge]*prometheus.Desc{}}.clusters(records, new(status.Plans).Of(records), heard, now)
	})
}

func wantSeries(t *testing.T, c prometheus.Collector, g *gauge, series ...string) {
	t.Helper()
	want := fmt.Sprintf("# HELP %s %s\n# TYPE %[1]s gauge\n", g.name, g.help)
	for _, s := range series {
		want += g.name + s + "\n"
	}
	if err := testutil.CollectAndCompare(c, strings.NewReader(want), g.name); err != nil {
		t.Error(err)
	}
}

func TestClusters_WorkAtRiskBeginsWithTheIncarnation(t *testing.T) {
	stopped := running("stopped", "1m", time.Minute)
	stopped.State = api.ClusterState_CLUSTER_STATE_STOPPED
	c := collector(running("new", "never", 0), running("resumed", "1m", 24*time.Hour), stopped)
	wantSeries(t, c, age, `{cluster="resumed",level="stable"} 86400`)
	wantSeries(t, c, atRisk, `{cluster="new",level="stable"} 3600`, `{cluster="resumed",level="stable"} 3600`)
	wantSeries(t, c, interval, `{cluster="resumed",level="stable"} 60`)
}

func TestClusters_JobsShareTheSeriesOfTheLatest(t *testing.T) {
	late, ended := running("job-1000-late", "1m", 10*time.Minute), running("job-1000-ended", "1m", time.Hour)
	late.Recovery.Phase, ended.Job.Ended = store.Asked, now
	records := []store.Cluster{running("job-1000-never", "never", 0), late, ended}
	for i := range 2000 {
		records = append(records, running(fmt.Sprint("job-1000-", i), "1h", 50*time.Minute))
	}
	c := collector(records...)
	wantSeries(t, c, atRisk, `{cluster="(jobs)",level="stable"} 600`)
	wantSeries(t, c, mostAtRisk, `{cluster="(jobs)",level="stable"} 3600`) // of the one without a schedule
	wantSeries(t, c, interval, `{cluster="(jobs)",level="stable"} 60`)
	wantSeries(t, c, down, `{cluster="(jobs)",phase="asked"} 1`)
}

func TestClusters_FailWithoutAPolicyForRecovery(t *testing.T) {
	well, hit := running("well", "never", 0), running("hit", "never", 0)
	well.Assignments, hit.Assignments = map[string]string{"g": "alive"}, map[string]string{"g": "lost"}
	wantSeries(t, collector(well, hit), down, `{cluster="hit",phase="ignored"} 1`)
}

func TestClusters_NamesAreBounded(t *testing.T) {
	var records []store.Cluster
	for i := range maxNamed + 50 {
		records = append(records, running(fmt.Sprint("c", i), "1m", time.Second))
	}
	if n := testutil.CollectAndCount(collector(records...), atRisk.name); n != maxNamed+1 {
		t.Errorf("%d series, want %d and one for the others", n, maxNamed)
	}
}

func TestClusters_HaveAnAgeForEachLevelAndShowDrainsAfterTheirStop(t *testing.T) {
	a, stopped := running("a", "10m, transient: 1s", time.Minute), running("stopped", "10m, transient: 1s", time.Minute)
	a.Tier.Kept = []tier.Checkpoint{{Epoch: 3, Parts: 1, Begun: now.Add(-2 * time.Second), TierBytes: 700}}
	a.Tier.Partners = map[string]string{"alive": "lost"}
	stopped.State, stopped.Tier = api.ClusterState_CLUSTER_STATE_STOPPED, a.Tier
	stopped.Tier.DrainProblem = "no space"
	c := collector(a, stopped)
	wantSeries(t, c, age, `{cluster="a",level="stable"} 60`, `{cluster="a",level="transient"} 2`)
	wantSeries(t, c, interval, `{cluster="a",level="stable"} 600`, `{cluster="a",level="transient"} 1`)
	wantSeries(t, c, unprotected, `{cluster="a"} 1`, `{cluster="stopped"} 0`)
	wantSeries(t, c, undrained, `{cluster="a"} 700`, `{cluster="stopped"} 700`)
	wantSeries(t, c, stuck, `{cluster="a"} 0`, `{cluster="stopped"} 1`)
}

func TestClusters_FailWithoutTheirGuestsOrTheirSpecification(t *testing.T) {
	vanished, damaged := running("vanished", "never", 0), running("damaged", "never", 0)
	vanished.Assignments, damaged.Spec = map[string]string{"g": "reinstalled"}, []byte("{")
	heard := status.HeardOf([]inventory.Report{{Node: &api.NodeInfo{Name: "reinstalled"}, Heard: now}})
	records := []store.Cluster{vanished, damaged}
	c := prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		scrape{to, map[*gauge]*prometheus.Desc{}}.clusters(records, new(status.Plans).Of(records), heard, now)
	})
	wantSeries(t, c, down, `{cluster="damaged",phase="ignored"} 1`, `{cluster="vanished",phase="ignored"} 1`)
}
