package keeper

import (
	"testing"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

func TestLookAtNode_WakesOnlyTheClustersThatItConcerns(t *testing.T) {
	const running, stopped = api.ClusterState_CLUSTER_STATE_RUNNING, api.ClusterState_CLUSTER_STATE_STOPPED
	here, there := map[string]string{"g": "n1"}, map[string]string{"g": "n2"}
	asked := store.Recovery{Phase: store.Asked}
	for _, tc := range []struct {
		store.Cluster
		woken bool
	}{
		{store.Cluster{Name: "here", State: running, Assignments: here}, true},
		{store.Cluster{Name: "there", State: running, Assignments: there}, false},
		{store.Cluster{Name: "stopped", State: stopped, Assignments: here}, false},
		{store.Cluster{Name: "waits", State: running, Assignments: there, Recovery: asked}, true},
	} {
		k, waker := &Keeper{wakers: map[post]chan struct{}{}, interests: map[string]interest{}}, make(chan struct{}, 1)
		for _, d := range duties {
			k.wakers[post{tc.Name, d.name}] = waker
		}
		k.noteInterest(tc.Cluster)
		if k.lookAtNode("n1"); (len(waker) > 0) != tc.woken {
			t.Errorf("cluster %s: woken %t, want %t", tc.Name, !tc.woken, tc.woken)
		}
	}
}
