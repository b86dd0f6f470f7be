package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/internal/benchguest"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// mostCopies is how often the guests' data is in the repository at most: the newest checkpoint of one round and two of
// the next, and one more for what is freed late.
const mostCopies = 4

// plan is a benchmark for which there is room.
type plan struct {
	options
	nodes    []*api.NodeInfo
	settings []*api.NodeSettings // of each node
	disturbs string              // whom it may slow down; empty: nobody
}

// newPlan changes nothing.
func newPlan(ctx context.Context, op api.OperatorClient, o options) (*plan, error) {
	if err := checkNameIsFree(ctx, op); err != nil {
		return nil, err
	}
	list, err := op.ListNodes(ctx, &api.ListNodesRequest{})
	if err != nil {
		return nil, err
	}
	p := &plan{options: o}
	if p.nodes, err = choose(list.GetNodes(), o); err != nil {
		return nil, err
	}
	p.disturbs = disturbance(list.GetNodes(), p.nodes)
	p.settings, err = p.lookAtStorage(ctx, op, mostCopies)
	return p, err
}

// lookAtStorage returns the settings of the nodes, unless the repository lacks room for so many copies of the data.
func (p *plan) lookAtStorage(
	ctx context.Context, op api.OperatorClient, copies uint64,
) (settings []*api.NodeSettings, _ error) {
	probes, err := op.MeasureStorage(ctx, &api.MeasureStorageRequest{Nodes: p.names()})
	for _, probe := range probes.GetNodes() {
		settings = append(settings, probe.GetSettings())
		err = cmp.Or(err, checkRoom(probe, copies*p.bytes()*uint64(len(p.nodes))))
	}
	return settings, err
}

func (p *plan) names() (names []string) {
	for _, n := range p.nodes {
		names = append(names, n.GetName())
	}
	return names
}

func checkNameIsFree(ctx context.Context, op api.OperatorClient) error {
	switch c, checkpoints, err := find(ctx, op); {
	case c != nil:
		return fault.WithHint(fault.New(fault.Exists, "cluster %s exists, and no benchmark has made it", clusterName),
			"if you do not need it, use fermata down "+clusterName+" --delete-checkpoints")
	case len(checkpoints) > 0:
		return fault.WithHint(fault.New(fault.Exists, "no benchmark has made checkpoint %s", checkpoints[0].GetId()),
			"if you do not need it, use fermata checkpoints delete")
	default:
		return err
	}
}

func checkRoom(probe *api.StorageProbe, needed uint64) error {
	if probe.GetProblem() != "" && probe.GetSizeBytes() == 0 {
		return fault.New(fault.Unavailable, "find the free space of the repository: node %s: %s",
			probe.GetNode(), probe.GetProblem())
	}
	if probe.GetSizeBytes() > 0 && needed > probe.GetFreeBytes()/2 {
		return fault.WithHint(fault.New(fault.NoSpace, "it may need %s in the repository, more than half of the %s "+
			"that are free", render.Bytes(needed), render.Bytes(probe.GetFreeBytes())), "lower --size")
	}
	return nil
}

// choose returns the nodes that the options name, or else up to two idle ones, with KVM if possible.
func choose(all []*api.NodeInfo, o options) (chosen []*api.NodeInfo, refusal error) {
	for _, name := range o.nodes {
		i := slices.IndexFunc(all, func(n *api.NodeInfo) bool { return n.GetName() == name })
		if i < 0 {
			return nil, fault.WithHint(fault.New(fault.NotFound, "there is no node %s", name), "see fermata node list")
		}
		if err := unfit(all[i], o.bytes()); err != nil {
			return nil, err
		}
		chosen = append(chosen, all[i])
	}
	if len(chosen) > 0 {
		return chosen, nil
	}
	byAccel := func(a, b *api.NodeInfo) int { return cmp.Compare(accelOf(a), accelOf(b)) }
	for _, n := range slices.SortedStableFunc(slices.Values(all), byAccel) {
		switch err := unfit(n, o.bytes()); {
		case err != nil:
			refusal = cmp.Or(refusal, fmt.Errorf("no node can be used: %w", err))
		case inUse(n):
			refusal = fault.WithHint(fault.New(fault.Busy, "all nodes that could be used have guests or jobs"),
				"name some with --on, if their work may be slowed down")
		case len(chosen) < 2:
			chosen = append(chosen, n)
		}
	}
	if len(chosen) > 0 {
		return chosen, nil
	}
	return nil, cmp.Or(refusal, fault.New(fault.Unavailable, "no node has registered"))
}

// unfit says why a node cannot take a guest that rewrites so many bytes.
func unfit(n *api.NodeInfo, bytes uint64) error {
	switch name := n.GetName(); {
	case !n.GetAlive():
		return fault.New(fault.Unavailable, "node %s is lost", name)
	case !slices.Contains(n.GetFeatures(), api.FeatureBench):
		return fault.WithHint(fault.New(fault.Mismatch, "the agent of node %s is too old for a benchmark", name),
			"upgrade it")
	case n.GetCordon() != "":
		return fault.New(fault.Unavailable, "node %s is cordoned: %s", name, n.GetCordon())
	case n.GetRepositoryProblem() != "":
		return fault.New(fault.Unavailable, "node %s cannot use its repository: %s", name, n.GetRepositoryProblem())
	case n.GetMemoryFreeBytes() < memoryOn(n, bytes):
		return fault.WithHint(fault.New(fault.NoSpace, "node %s has %s of memory free, and the guest needs %s", name,
			render.Bytes(n.GetMemoryFreeBytes()), render.Bytes(memoryOn(n, bytes))), "lower --size")
	}
	return nil
}

func inUse(n *api.NodeInfo) bool { return len(n.GetGuests()) > 0 || len(n.GetJobs()) > 0 }

// memoryOn returns the size of a guest that rewrites so many bytes.
func memoryOn(n *api.NodeInfo, bytes uint64) uint64 {
	page := max(n.GetHugePageBytes(), 1)
	return (bytes + benchguest.SystemBytes + page - 1) / page * page
}

func accelOf(n *api.NodeInfo) string {
	if n.GetKvm() {
		return "kvm"
	}
	return "tcg"
}

// disturbance says what a benchmark on the chosen nodes shares with others.
func disturbance(all, chosen []*api.NodeInfo) string {
	var shared, says []string
	clusters := map[string]bool{}
	for _, n := range all {
		for _, g := range n.GetGuests() {
			clusters[g.GetCluster()] = true
		}
		if inUse(n) && slices.Contains(chosen, n) {
			shared = append(shared, text.Shown(n.GetName()))
		}
	}
	if len(shared) > 0 {
		says = append(says, "takes processors and capture_mib from the guests or jobs on "+strings.Join(shared, ", "))
	}
	if len(clusters) > 0 {
		says = append(says, "shares the repository and the network with "+plural.Count(len(clusters), "running cluster"))
	}
	if len(says) == 0 {
		return ""
	}
	return "the benchmark " + strings.Join(says, ", and ")
}
