package model

import (
	"testing"

	"fermata/protocol/api"
)

func TestAwaitsCheckpoint_OnlyForAHookThatAResetHasCutShort(t *testing.T) {
	const hook = "hook after: not done within 30s"
	for g, want := range map[*api.GuestStatus]bool{
		{Reason: hook, Resets: &api.GuestResets{}}: true,
		{Reason: hook}: false,
		{Reason: "its disk is full", Resets: &api.GuestResets{}}: false,
	} {
		c := &api.Cluster{State: api.ClusterState_CLUSTER_STATE_DEGRADED, Guests: []*api.GuestStatus{g}}
		if got := AwaitsCheckpoint(c); got != want {
			t.Errorf("%t for %v", got, g)
		}
	}
}
