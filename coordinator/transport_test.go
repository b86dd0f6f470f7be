package coordinator_test

import (
	"slices"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func offerKernel(n *api.NodeInfo) {
	n.KernelNetwork = &api.KernelNetwork{Address: "192.0.2." + n.GetName()[1:], Port: 4789, Mtu: 8950}
}

func TestTransport_IsChosenOnceAndBindsRestarts(t *testing.T) {
	l := newRig(t, "n1")
	l.agents["n1"].Amend(offerKernel)
	c := l.ready(0)
	const written = `{name: web, networks: [{name: lan, transport: auto}],
  guests: [{prefix: g, count: 2, memory: 16MiB, kernel: /k, nics: [{network: lan}]}]}`
	if _, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(written)}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	saved := c.mustCheckpoint("web")
	if saved.GetCut() != api.Cut_CUT_BARRIER || !slices.Equal(saved.GetNetworks(), []string{"lan"}) ||
		len(saved.GetUnrecorded())+len(saved.GetOffFabric()) > 0 {
		t.Errorf("%v, want a barrier that records lan", saved)
	}
	coloured := &api.CheckpointRequest{Cluster: "web", Cut: api.Cut_CUT_COLOURED.Enum()}
	_, err := follow(c.TakeCheckpoint(t.Context(), coloured))
	wantFault(t, err, fault.Invalid, "transport kernel")

	l.addAgent("n2")
	c.awaitNodes()
	const cause = "node n2 has no working kernel_network"
	epoch, n2 := l.agents["n1"].Epoch("web"), []string{"n2"}
	_, err = c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Nodes: n2})
	wantFault(t, err, fault.Mismatch, cause)
	_, err = follow(c.Branch(t.Context(), &api.BranchRequest{CheckpointId: saved.GetId(), Name: "trial", Nodes: n2}))
	wantFault(t, err, fault.Mismatch, cause)
	e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
	if err != nil || !strings.Contains(e.GetDrain().GetClusters()[0].GetProblem(), cause) {
		t.Errorf("drain: %v, %v", e, err)
	}
	if l.wantBothOn("web", "n1"); l.agents["n1"].Epoch("web") != epoch {
		t.Error("a refusal has replaced the guests")
	}

	l.agents["n2"].Amend(func(n *api.NodeInfo) { offerKernel(n); n.KernelNetwork.Mtu = 1450 })
	_, err = c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Nodes: n2})
	wantFault(t, err, fault.Mismatch, "at most 1450, not 8950")
	l.agents["n2"].Amend(offerKernel)
	if _, err = c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Nodes: n2}); err != nil {
		t.Fatal(err)
	}
	l.wantBothOn("web", "n2")
}
