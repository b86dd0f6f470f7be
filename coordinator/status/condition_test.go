package status

import (
	"testing"

	"fermata/protocol/api"
)

// A write that finds no space makes QEMU stop the guest. QEMU first waits for the reads in flight, and does not
// answer meanwhile. If those wait for a lazy disk, its problem is what the operator must mend.
func TestCondition_OfAQEMUThatDoesNotAnswer(t *testing.T) {
	for _, c := range []struct {
		reason, want string
		state        api.ClusterState
	}{
		{"", "guest g1 on node n1: its QEMU does not answer", api.ClusterState_CLUSTER_STATE_RUNNING},
		{"disk c: free some space", "guest g1 on node n1: disk c: free some space", api.ClusterState_CLUSTER_STATE_DEGRADED},
	} {
		guest := &api.GuestStatus{Name: "g1", Node: "n1", State: api.GuestState_GUEST_STATE_UNKNOWN, Reason: c.reason}
		state, got := condition([]*api.GuestStatus{guest}, map[string]*api.NodeInfo{"n1": {}})
		if state != c.state || got != c.want {
			t.Errorf("got %v, %q; want %v, %q", state, got, c.state, c.want)
		}
	}
}
