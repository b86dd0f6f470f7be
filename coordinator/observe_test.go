package coordinator_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"fermata/coordinator"
	"fermata/coordinator/keeper"
	"fermata/protocol/api"
)

// metric returns the sum of the series with a name and these values among their labels, or NaN if there are none. For
// a histogram, that is the sum of its observations.
func metric(from prometheus.Gatherer, name string, labels ...string) float64 {
	families, _ := from.Gather() // the values are missing then
	sum, found := 0.0, false
	for _, f := range families {
		for _, m := range f.GetMetric() {
			has := map[string]bool{}
			for _, l := range m.GetLabel() {
				has[l.GetValue()] = true
			}
			matches := f.GetName() == name
			for _, l := range labels {
				matches = matches && has[l]
			}
			if matches {
				sum, found = sum+m.GetGauge().GetValue()+m.GetCounter().GetValue()+m.GetHistogram().GetSampleSum(), true
			}
		}
	}
	if !found {
		return math.NaN()
	}
	return sum
}

func TestMetrics_AgreeWithReportsAndLog(t *testing.T) {
	l := newRig(t, "n1", "n2")
	registry, log := prometheus.NewRegistry(), &logBook{}
	l.change = func(cfg *coordinator.Config) {
		cfg.Metrics, cfg.Logger = registry, hclog.New(&hclog.LoggerOptions{Output: log})
	}
	c := l.ready(0)
	c.governed("")
	var taken *api.Checkpoint
	for range 2 { // the repeated request must not count its bytes again
		e, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", RequestId: "once"}))
		if err != nil {
			t.Fatal(err)
		}
		taken = e.GetCheckpoint()
	}
	if got := metric(registry, "fermata_checkpoint_bytes_total", "stored"); got == 0 || got != float64(taken.StoredBytes) {
		t.Errorf("%v bytes stored, want %d", got, taken.GetStoredBytes())
	}
	for _, step := range []string{"plan", "prepare", "cut", "persist", "commit", "finish"} {
		if took := metric(registry, "fermata_operation_step_seconds", "checkpoint", step); !(took > 0) {
			t.Errorf("step %s took %v s", step, took)
		}
	}
	e, err := follow(c.Restart(t.Context(), &api.RestartRequest{Cluster: "web", Rollback: true}))
	if err != nil || len(e.GetRestart().GetSteps()) < 5 {
		t.Fatal(e, err)
	}
	for _, s := range e.GetRestart().GetSteps() {
		took, us := metric(registry, "fermata_operation_step_seconds", "restart", s.GetStep()), s.GetUs()
		logged := fmt.Sprint(time.Duration(us) * time.Microsecond)
		if !(math.Abs(took*1e6-float64(us)) < 5) || !log.says("steps of an operation", "restart-", s.GetStep()+"=", logged) {
			t.Errorf("the report has %v, but the metric has %v s, or the log differs", s, took)
		}
	}
	l.await("the repository is measured", func() bool {
		return metric(registry, "fermata_repository_size_bytes") >= float64(taken.GetStoredBytes()) &&
			metric(registry, "fermata_repository_up") == 1 && metric(registry, "fermata_guests") == 2
	})
	if problems, err := testutil.GatherAndLint(registry); err != nil || len(problems) > 0 {
		t.Error(problems, err)
	}
}

func TestMetrics_FollowTheLeader(t *testing.T) {
	l := newRig(t, "n1")
	first, second := prometheus.NewRegistry(), prometheus.NewRegistry()
	l.change = func(cfg *coordinator.Config) { cfg.Metrics, cfg.Verify = first, keeper.Verification{Every: time.Hour} }
	leader := l.ready(0)
	const verified = "fermata_repository_verified_timestamp_seconds"
	leader.awaitEvents("scrub-done", 1)
	l.await("the verification is reported", func() bool { return metric(first, verified) > 0 })
	l.change = func(cfg *coordinator.Config) { cfg.Metrics = second }
	l.standby(1)
	leads, nodes := metric(second, "fermata_leader"), metric(second, "fermata_nodes")
	if leads != 0 || !math.IsNaN(nodes) {
		t.Errorf("the standby reports that it leads: %v, and %v nodes", leads, nodes)
	}
	leader.stop()
	l.await("the successor reports the state", func() bool {
		return metric(second, "fermata_leader") == 1 && metric(second, "fermata_nodes") == 1 && metric(second, verified) > 0
	})
	if leads := metric(first, "fermata_leader"); leads != 0 {
		t.Errorf("fermata_leader of the former leader is %v", leads)
	}
}
