package incarnate

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestRefusals_DeadAgentKeepsGuestsThatMayRun(t *testing.T) {
	pool := nodeconn.New(nil)
	t.Cleanup(func() {
		if err := pool.Close(); err != nil {
			t.Error(err)
		}
	})
	const d = 50 * time.Millisecond
	deployer, err := deploy.New(deploy.Config{
		Nodes: pool, Status: d, Create: d, Release: d, Destroy: d, Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	r := (&Leader{Deployer: deployer}).Raise(Order{Into: "web"})
	check := &deploy.CheckError{ByPart: []error{fault.New(fault.Unavailable, "connection refused")}}
	for state, moves := range map[api.GuestState]bool{
		api.GuestState_GUEST_STATE_RUNNING: false, api.GuestState_GUEST_STATE_DEAD: true,
	} {
		node := &inventory.Node{Answered: true, Info: &api.NodeInfo{
			Name: "n1", Address: "unix:" + filepath.Join(t.TempDir(), "gone"),
			Guests: []*api.GuestStatus{{Cluster: "web", Name: "a", State: state}},
		}}
		r.Seen = inventory.Nodes{node}
		plan := Plan{}
		plan.Parts = []deploy.Part{{Node: node.Place()}}
		if own := r.refusals(t.Context(), plan, check); (own != nil) != moves {
			t.Errorf("with a guest in %s: refusals %v", state, own)
		}
	}
}
