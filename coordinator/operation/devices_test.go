package operation

import (
	"testing"

	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

func TestStandardDevices_OnlyForNewClustersOnNewAgents(t *testing.T) {
	upgraded := []*inventory.Node{{Info: &api.NodeInfo{Features: api.Features()}}}
	mixed := append([]*inventory.Node{{Info: &api.NodeInfo{}}}, upgraded...)
	for name, c := range map[string]struct {
		cluster store.Cluster
		nodes   []*inventory.Node
		want    bool
	}{
		"new cluster":    {store.Cluster{StandardDevices: true}, upgraded, true},
		"job":            {store.Cluster{Job: store.Job{ID: "7"}}, upgraded, true},
		"stored cluster": {store.Cluster{}, upgraded, false},
		"one old agent":  {store.Cluster{StandardDevices: true}, mixed, false},
	} {
		if got := getsStandardDevices(c.cluster, c.nodes); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}
