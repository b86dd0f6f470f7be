package status

import (
	"testing"
	"time"

	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

func TestHeard_MissesAGuestOnlyInALaterHeartbeat(t *testing.T) {
	begun, empty := time.Now(), &api.NodeInfo{Name: "n"}
	c := store.Cluster{
		State: api.ClusterState_CLUSTER_STATE_RUNNING, Assignments: map[string]string{"g": "n"},
		Lineage: store.Lineage{Begun: begun},
	}
	for want, report := range map[string]inventory.Report{
		"running":  {Node: empty, Heard: begun},
		"ended":    {Node: empty, Heard: begun.Add(time.Minute)},
		"degraded": {Node: empty, Heard: begun, Lost: true},
	} {
		if state, reason := HeardOf([]inventory.Report{report}).State(c); Word(state) != want {
			t.Errorf("got %s (%s), want %s", Word(state), reason, want)
		}
	}
}
