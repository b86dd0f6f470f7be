package incarnate

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/wait"
)

// stepFence is the step in which guests of earlier incarnations are cut off, on nodes that do not answer.
const stepFence = "fence"

// replaced is what is known about the incarnations that a Raise replaces.
type replaced struct {
	fencing fencing.Policy // the strictest of their policies
	hosts   []string       // their nodes
	cutOff  []string       // nodes that the site's command has fenced
}

// CheckFenceable refuses to replace adopted guests of a fenced cluster that still run on a node that answers.
// Run would only release them, and they could go on writing to their disks.
func (r *Raise) CheckFenceable(ctx context.Context) error {
	for _, g := range r.Seen.Guests(r.Into) {
		if !g.GetAdopted() || !MayRun(g) || r.phase != Planning {
			continue
		}
		if c, err := r.Store.Cluster(ctx, r.Into); err == nil && c.Fencing != fencing.Off {
			return fault.New(fault.Busy, "adopted guest %s still runs on node %s, and its cluster is fenced; end its QEMU first",
				g.GetName(), g.GetNode())
		}
	}
	return nil
}

// fenceByCommand notes which incarnations are replaced. If they are fenced, it runs the site's command for each
// of their nodes that is lost.
func (r *Raise) fenceByCommand(ctx context.Context, c store.Cluster) error {
	r.replaced.fencing = max(r.replaced.fencing, c.Fencing, c.Replaced)
	if life.MayHaveGuests(c) {
		r.replaced.hosts = slices.AppendSeq(r.replaced.hosts, maps.Values(c.Assignments))
	}
	if r.replaced.fencing == fencing.Off || len(r.FenceCommand.Args) == 0 {
		return nil
	}
	var lost []string
	var g errgroup.Group
	for _, v := range r.Seen {
		node := v.Info.GetName()
		if v.Alive || !slices.Contains(r.replaced.hosts, node) || slices.Contains(r.replaced.cutOff, node) {
			continue
		}
		lost = append(lost, node)
		r.Progress(&api.Event{Step: stepFence, Node: node, Text: "running the fence command"})
		g.Go(func() error {
			if err := r.FenceCommand.Run(ctx, nil, node); err != nil {
				return fault.Wrap(fault.Aborted, err, "%s node %s", stepFence, node)
			}
			r.History.Record(&api.HistoryEntry{
				Kind: history.Fenced, Cluster: r.Into, Node: node, Text: "the fence command has cut the node off",
			})
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	r.replaced.cutOff = append(r.replaced.cutOff, lost...)
	return nil
}

// outwait waits until nodes have fenced the guests of earlier incarnations by themselves: the nodes that are
// named, and all that have not answered. An attempt that has failed may have left guests on any of them.
//
// Preconditions: the cluster's record names the new incarnation, so those guests get no further lease.
func (r *Raise) outwait(ctx context.Context, nodes []string) error {
	for _, v := range r.Seen {
		if !v.Answered {
			nodes = append(nodes, v.Info.GetName())
		}
	}
	for _, node := range r.replaced.hosts {
		if r.Seen.Find(node) == nil { // it was forgotten, but may have registered since
			nodes = append(nodes, node)
		}
	}
	var last string
	var left time.Duration
	for _, node := range nodes {
		d := r.replaced.fencing.Wait(r.LeaseTTL) - time.Since(r.Nodes.LeaseBegun(node))
		if d > left && !slices.Contains(r.replaced.cutOff, node) {
			last, left = node, d
		}
	}
	if left == 0 {
		return nil
	}
	r.Logger.Info("waiting until a node has fenced its guests", "cluster", r.Into, "node", last, "for", left)
	waiting := fmt.Sprintf("waiting %s until the node has fenced its guests", left.Round(100*time.Millisecond))
	r.Progress(&api.Event{Step: stepFence, Node: last, Text: waiting})
	return wait.For(ctx, left)
}
