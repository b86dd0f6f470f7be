package trials

import (
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// These parts of TestLong_Planned_Stops are about nodes that leave.

// drainReport is what "node drain" and "node leave" print.
type drainReport struct {
	Clusters, Parts []drainedCluster
	Nodes           []drainReport // if there are several
}

type drainedCluster struct {
	Moved, Final     bool
	Problem, Waiting string
	CheckpointID     string `json:"checkpoint_id"`
	NotFinal         string `json:"not_final"`
	NotDurable       bool   `json:"not_durable"`
}

func (r *rig) drainNodes(args ...string) (report drainReport) {
	r.Helper()
	r.must(&report, append([]string{"node", "drain", "-o", "json"}, args...)...)
	return report
}

// only returns the entry of the only cluster. Of several nodes, it prefers the one that has saved the cluster.
func (d drainReport) only(r *rig) drainedCluster {
	r.Helper()
	all := d.Clusters
	for _, n := range d.Nodes {
		all = append(all, n.Clusters...)
	}
	if len(all) != max(len(d.Nodes), 1) {
		r.Fatalf("%+v, want one cluster on each node", d)
	}
	return all[max(slices.IndexFunc(all, func(c drainedCluster) bool { return c.Final }), 0)]
}

// drainOneOfTwo drains the node of g1. The QEMU of g2 must end, too, because a rollback in place lets it run first.
func (r *rig) drainOneOfTwo() {
	r.place(apart)
	r.must(nil, "node", "cordon", "n3")
	consoles, before := r.openConsoles(), r.awaitCalm()[1]
	if c := r.drainNodes("n1").only(r); !c.Final || !c.Moved {
		r.Errorf("%+v, want a move with a final checkpoint", c)
	}
	if now := r.awaitCalm()[1]; now.Node != before.Node || now.PID == before.PID {
		r.Errorf("%+v has become %+v; want a new QEMU on the same node", before, now)
	}
	r.wantContinued(consoles)
	r.must(nil, "node", "uncordon", "n1", "n3")
}

// onNode returns a rig whose commands run in the network of a node.
func (r *rig) onNode(node string) *rig {
	r.Helper()
	script := r.writeForAll("on-"+node,
		[]byte("#!/bin/sh\nexec nsenter -n -t "+r.agentPID(node)+" "+r.Fermata+` "$@"`))
	r.check(run(r.Context(), "chmod", "+x", script))
	return &rig{T: r.T, Lab: &labrun.Lab{Fermata: script, Dir: r.Dir}}
}

func (r *rig) wantCordon(node string, want bool) {
	r.Helper()
	info, err := labrun.Ask(r.Context(), r.Lab, api.OperatorClient.GetNode, &api.GetNodeRequest{Name: node})
	if r.check(err); (info.GetCordon() != "") != want {
		r.Errorf("node %s has the cordon %q; want one: %t", node, info.GetCordon(), want)
	}
}

// leaveAndReturn lets n1 leave while no other node takes guests, and come back. Its certificate does neither for n3.
func (r *rig) leaveAndReturn() {
	r.place(apart)
	settings := func(node string) string { return filepath.Join(r.Dir, "nodes", node, "agent.yaml") }
	misnamed := r.writeForAll("misnamed.yaml",
		[]byte(strings.Replace(r.contents(settings("n1")), "name: n1\n", "name: n3\n", 1)))
	n1, n3 := r.onNode("n1"), r.onNode("n3")
	n1.refused(fault.Denied, []string{"n3"}, "node", "leave", "--within", "1m", "--config", misnamed)
	r.wantCordon("n3", false)
	n3.must(nil, "node", "leave", "--within", "1m", "--config", settings("n3"))
	n1.refused(fault.Denied, []string{"n3"}, "node", "return", "--config", misnamed)
	r.wantCordon("n3", true)

	r.must(nil, "node", "cordon", "n2")
	consoles := r.openConsoles()
	var report drainReport
	n1.must(&report, "node", "leave", "--within", "1m", "--config", settings("n1"), "-o", "json")
	if c := report.only(r); !c.Final || c.Waiting == "" || c.NotDurable {
		r.Errorf("%+v, want a cluster that waits with a final and durable checkpoint", c)
	}
	if left, err := labrun.Machines(r.Dir); err != nil || len(left) > 0 {
		r.Errorf("the QEMUs %v are left (%v)", left, err)
	}
	n1.must(nil, "node", "return", "--config", settings("n1"))
	r.wantContinued(consoles)
	r.wantCordon("n2", true)
	r.must(nil, "node", "uncordon", "n2", "n3")
}

// losePartnerAfterDrain drains a node that has only the copy of a transient checkpoint. When it has gone, the loss of
// the guests' node must still cost no more than the work since the drain.
func (r *rig) losePartnerAfterDrain() {
	r.place("g1=n1,g2=n1")
	r.direct()
	older := r.transient()
	partner := r.tierStatus().GetPartners()["n1"]
	report := r.drainNodes(partner, "--within", "1m")
	if r.Logf("%+v", report); len(report.Clusters) > 0 || len(report.Parts) != 1 ||
		r.epochOf(report.Parts[0].CheckpointID) < r.epochOf(older) {
		r.Fatalf("want only the parts of %s to be handed on", older)
	}
	r.check(r.WipeNodes(r.Context(), r.awaitCalm(), partner, "n1"))
	r.awaitLost(partner, "n1")
	r.rollBackTo(report.Parts[0].CheckpointID, "--eager")
	r.flawless()
	r.bringBack(partner, "n1")
}

func (r *rig) bringBack(nodes ...string) {
	r.Helper()
	for _, node := range nodes {
		r.check(r.Plug(r.Context(), node, true))
		r.check(r.Command(r.Context(), io.Discard, nil, "node", "uncordon", node))
	}
	r.awaitCalm()
}

// leaveToTiers drains nodes while the repository is obstructed, and wipes them before it is well again.
func (r *rig) leaveToTiers(obstruct func() (heal func() error), nodes ...string) {
	r.place(apart)
	r.direct()
	r.flawless() // the guests rewrite their memory
	consoles, heal := r.openConsoles(), obstruct()
	defer func() { r.check(heal()) }()
	c := r.drainNodes(append([]string{"--within", "20s"}, nodes...)...).only(r)
	if r.Logf("%+v", c); !c.Final || !c.NotDurable {
		r.Fatal("want a final checkpoint that is not durable")
	}
	r.check(r.WipeNodes(r.Context(), nil, nodes...))
	r.awaitLost(nodes...)
	r.check(heal())
	healed := time.Now()
	r.until("the checkpoint to be durable", func() bool {
		all, err := r.Checkpoints(r.Context(), r.cluster)
		r.check(err)
		return slices.ContainsFunc(all, func(k *api.Checkpoint) bool {
			return k.GetId() == c.CheckpointID && k.GetLevel() != api.LevelTransient
		})
	})
	r.check(labrun.Poll(r.Context(), bootBudget, "the cluster to go on", func() (bool, error) {
		now, err := r.Cluster(r.Context(), r.cluster)
		return now.GetState() == api.ClusterState_CLUSTER_STATE_RUNNING, err
	}))
	r.Logf("the cluster runs %s after the repository is well", time.Since(healed).Round(time.Second))
	r.bringBack(nodes...)
	r.wantContinued(consoles)
}
