package observe

import (
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"fermata/protocol/api"
)

func reportOf(cluster string, n uint64) *api.NodeInfo {
	return &api.NodeInfo{Guests: []*api.GuestStatus{{
		Cluster: cluster, Name: "g", Memory: &api.MemoryArrival{Faults: n},
		Nics: []*api.NICStatus{{
			Name: "eth0", FramesSent: n, Drops: map[string]uint64{"stalled": n}, Refusals: map[string]uint64{"tcp-limit": n},
		}},
	}}}
}

func TestReported_CountersOnlyGrow(t *testing.T) {
	o, _ := New(nil)
	for _, c := range []struct {
		what string
		node *api.NodeInfo
		want float64
	}{
		{"a guest of an earlier agent", reportOf("a", 100), 0},
		{"it continues", reportOf("a", 110), 10},
		{"the data plane does not answer", reportOf("a", 0), 10},
		{"it answers again", reportOf("a", 111), 11},
		{"the guest is replaced", reportOf("a", 4), 15},
		{"it has gone", &api.NodeInfo{}, 15},
		{"it is back", reportOf("a", 5), 20},
	} {
		o.Reported(c.node)
		for _, sum := range []prometheus.Counter{
			o.frames.WithLabelValues("sent"), o.drops.WithLabelValues("stalled"), o.faults.WithLabelValues("missing"),
			o.refusals.WithLabelValues("tcp-limit"),
		} {
			if got := testutil.ToFloat64(sum); got != c.want {
				t.Errorf("%s: %s is %v, want %v", c.what, sum.Desc(), got, c.want)
			}
		}
	}
}

func TestReported_ShortJobsLeaveNothing(t *testing.T) {
	registry := prometheus.NewRegistry()
	o, err := New(registry)
	if err != nil {
		t.Fatal(err)
	}
	o.Reported(reportOf("first", 1))
	series, _ := testutil.GatherAndCount(registry)
	readings := len(o.counted)
	for i := range 2000 {
		o.Reported(reportOf(fmt.Sprint("job-1000-", i), 1))
	}
	if after, _ := testutil.GatherAndCount(registry); after != series || len(o.counted) != readings {
		t.Errorf("%d series and %d readings, but %d and %d with the first job", after, len(o.counted), series, readings)
	}
	if problems, err := testutil.GatherAndLint(registry); err != nil || len(problems) > 0 {
		t.Error(problems, err)
	}
}
