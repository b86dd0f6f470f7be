package coordinator_test

import (
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	intel      = "GenuineIntel"
	amd        = "AuthenticAMD"
	insistFlag = "--any-cpu-vendor"
)

// mixedSite returns a site in which the cluster web runs on n1, an Intel node. n2 is an AMD node.
func mixedSite(t *testing.T, more string) (*rig, *client) {
	l := newRig(t, "n1")
	l.agents["n1"].SetCPUVendor(intel)
	c := l.ready(0)
	c.governed(more)
	c.addNodeOf("n2", amd)
	return l, c
}

func (c *client) addNodeOf(name, vendor string) {
	c.rig.addAgent(name)
	c.rig.agents[name].SetCPUVendor(vendor)
	c.awaitNodes()
}

func (l *rig) wantBothOn(cluster, node string) {
	l.t.Helper()
	if got := l.agents[node].Running(cluster); len(got) != 2 {
		l.t.Fatalf("%s runs %v of %s, want both guests", node, got, cluster)
	}
}

func TestVendor_RestartsStayUnlessTheyInsist(t *testing.T) {
	l, c := mixedSite(t, "")
	first, epoch, n2 := c.mustCheckpoint("web"), l.agents["n1"].Epoch("web"), []string{"n2"}
	for _, dry := range []bool{true, false} {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Nodes: n2, DryRun: dry})
		wantFault(t, err, fault.Mismatch, intel, amd, insistFlag)
	}
	branch := &api.BranchRequest{CheckpointId: first.GetId(), Name: "trial", Nodes: n2}
	_, err := follow(c.Branch(t.Context(), branch))
	wantFault(t, err, fault.Mismatch, intel, amd, insistFlag)
	if l.wantBothOn("web", "n1"); l.agents["n1"].Epoch("web") != epoch {
		t.Error("a refusal has replaced the guests")
	}
	branch.AnyCpuVendor = true
	if _, err := follow(c.Branch(t.Context(), branch)); err != nil {
		t.Fatal(err)
	}
	l.wantBothOn("trial", "n2")

	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Nodes: n2, AnyCpuVendor: true})
	if err != nil || !strings.Contains(strings.Join(report.GetWarnings(), ";"), "may crash") {
		t.Fatalf("%v, %v; want a warning", report, err)
	}
	l.wantBothOn("web", "n2")

	// Each checkpoint belongs to the vendor on which it was taken, wherever the guests run.
	second := c.mustCheckpoint("web")
	for _, step := range [][2]string{{first.GetId(), "n1"}, {second.GetId(), "n2"}} {
		if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, From: step[0]}); err != nil {
			t.Fatal(err)
		}
		l.wantBothOn("web", step[1])
	}
}

func TestVendor_DrainNeedsTheSame(t *testing.T) {
	l, c := mixedSite(t, "")
	drain := func() string {
		e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1"}))
		if err != nil {
			t.Fatal(err)
		}
		return e.GetDrain().GetClusters()[0].GetProblem()
	}
	if problem := drain(); !strings.Contains(problem, amd) || !strings.Contains(problem, insistFlag) {
		t.Errorf("problem %q, want the vendor and the flag", problem)
	}
	l.wantBothOn("web", "n1")
	c.addNodeOf("n3", intel)
	if problem := drain(); problem != "" {
		t.Error(problem)
	}
	l.wantBothOn("web", "n3")
}

func TestVendor_RecoveryWaitsForTheSame(t *testing.T) {
	l, c := mixedSite(t, "policies: {recovery: {mode: auto, attempts: 1, back_off: 100ms}}")
	c.mustCheckpoint("web")
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1", Cordoned: true}); err != nil {
		t.Fatal(err)
	}
	l.end("a", panicked)
	c.awaitPhase("pending", insistFlag)
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	c.awaitEvents("recovery-done", 1)
	l.wantBothOn("web", "n1")
}

func TestVendor_SuccessorInsistsToo(t *testing.T) {
	for _, into := range []string{"web", "trial"} {
		t.Run(into, func(t *testing.T) {
			l, first := mixedSite(t, "")
			from, n2 := first.mustCheckpoint("web").GetId(), []string{"n2"}
			second := l.standby(1)
			ended := l.park("n2", coordinatortest.Create, nil, func() (err error) {
				if into == "web" {
					req := &api.RestartRequest{Cluster: into, Rollback: true, Nodes: n2, AnyCpuVendor: true}
					_, err = first.restart(req)
					return err
				}
				req := &api.BranchRequest{CheckpointId: from, Name: into, Nodes: n2, AnyCpuVendor: true}
				_, err = follow(first.Branch(t.Context(), req))
				return err
			})
			l.election.Depose()
			wantFault(t, <-ended, fault.Unknown)
			l.settled()
			second.wantState(into, up, "")
			l.wantBothOn(into, "n2")
		})
	}
}

// The restart that follows damage in lazy memory is still the operator's.
func TestVendor_FallBackInsistsToo(t *testing.T) {
	l, c := mixedSite(t, "")
	l.touch("web", "a", 1)
	c.mustCheckpoint("web")
	l.touch("web", "a", 2)
	newest, node := c.mustCheckpoint("web"), l.agents["n2"]
	node.LazyMemory(&api.MemoryArrival{MissingBytes: 1})
	req := &api.RestartRequest{Cluster: "web", Rollback: true, Nodes: []string{"n2"}, AnyCpuVendor: true}
	stream, err := c.Restart(t.Context(), req)
	reach := func(step string) {
		for e := (*api.Event)(nil); err == nil && e.GetStep() != step; {
			e, err = stream.Recv()
		}
	}
	reach("load-memory")
	l.damagePacks(newest)
	node.Stall("web", "a", "its memory does not arrive")
	node.LazyMemory(&api.MemoryArrival{MissingBytes: 1, Damaged: true})
	reach("verify")
	node.LazyMemory(nil)
	if _, err = follow(stream, err); err != nil {
		t.Fatal(err)
	}
	l.wantBothOn("web", "n2")
	l.wantFirst("web", 1)
}
