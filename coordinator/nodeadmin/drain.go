package nodeadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/operation"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/internal/caller"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// stepDrain names the progress events of a drain itself.
const stepDrain = "drain"

// maxWithin bounds the time that a node may name.
const maxWithin = 24 * time.Hour

// Drain cordons a node and moves its clusters to other nodes. A cluster that cannot move is part of the report, not an
// error. When ctx ends, the remaining clusters stay where they are.
func (a Admin) Drain(ctx context.Context, req *api.DrainNodeRequest, p operation.Progress) (*api.Event, error) {
	return a.drain(ctx, req.GetName(), req.GetWithinMs(), p, func(ctx context.Context, _ string) string {
		return cmp.Or(req.GetReason(), "drained by "+caller.Shown(history.Current(ctx).By))
	})
}

// heartbeat is the pause between the empty events of Leave. They show the node that this leader is alive.
const heartbeat = time.Second

// Leave is Drain at the request of the node itself. It keeps a cordon that exists. In the end, it waits for the drains
// that are in progress, because the node may serve their repository, or run this coordinator.
func (a Admin) Leave(ctx context.Context, req *api.LeaveRequest, p operation.Progress) (*api.Event, error) {
	if req.GetWithinMs() == 0 {
		return nil, fault.New(fault.Invalid, "within_ms is missing")
	}
	begun := time.Now()
	beating, stop := context.WithCancel(ctx)
	var beats sync.WaitGroup
	defer beats.Wait()
	defer stop()
	beats.Go(func() {
		_ = wait.Until(beating, heartbeat, func() (bool, error) { p(&api.Event{}); return false, nil }) // until stop
	})
	result, err := a.drain(ctx, req.GetNode(), req.GetWithinMs(), p, func(_ context.Context, now string) string {
		return cmp.Or(now, leaving)
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithDeadline(ctx, begun.Add(time.Duration(req.GetWithinMs())*time.Millisecond*9/10))
	defer cancel()
	for _, op := range a.History.Running("") {
		if op.GetKind() == history.Drain {
			p(&api.Event{Step: stepDrain, Node: req.GetNode(), Text: "waiting for the drain of node " + op.GetNode()})
			_, _ = a.History.Operation(ctx, op.GetId(), true) // its end is not this node's business
		}
	}
	return result, nil
}

// drain gives the node the cordon that a function returns for the present one.
func (a Admin) drain(
	ctx context.Context, node string, withinMs uint64, p operation.Progress, cordon func(context.Context, string) string,
) (*api.Event, error) {
	if withinMs > uint64(maxWithin.Milliseconds()) {
		return nil, fault.New(fault.Invalid, "within: at most %s", maxWithin)
	}
	deadline := time.Now().Add(time.Duration(withinMs) * time.Millisecond)
	report := &api.DrainReport{Node: node, WithinMs: withinMs}
	reported := false
	err := a.run(ctx, history.Drain, node, func(ctx context.Context) (string, error) {
		_, err := a.Nodes.ChangeCordon(ctx, node, func(now string) string { return cordon(ctx, now) })
		switch {
		case err != nil:
		case withinMs == 0:
			err = a.moveAll(ctx, report, p)
		default:
			err = evacuation{Admin: a, node: node, deadline: deadline, progress: p}.run(ctx, report)
		}
		if err != nil {
			return "", err
		}
		reported = true
		return summary(report)
	})
	if !reported {
		return nil, err
	}
	return &api.Event{Result: &api.Event_Drain{Drain: report}}, nil
}

// summary returns the end of a drain for the history.
func summary(report *api.DrainReport) (string, error) {
	var stuck, waiting []string
	count := 0
	for _, c := range report.GetClusters() {
		switch {
		case c.GetProblem() != "":
			stuck = append(stuck, c.GetName())
		case c.GetWaiting() != "":
			waiting = append(waiting, c.GetName())
		case c.GetLeft() == "":
			count++
		}
	}
	for _, c := range report.GetParts() {
		if c.GetProblem() != "" && report.GetWithinMs() > 0 { // otherwise the node can stay until they drain
			stuck = append(stuck, "a part of "+c.GetName())
		}
	}
	if len(stuck) > 0 {
		return "", fault.New(fault.Busy, "not moved: %s", strings.Join(stuck, ", "))
	}
	moved := fmt.Sprintf("clusters moved: %d", count)
	if len(waiting) > 0 {
		moved += "; waiting: " + strings.Join(waiting, ", ")
	}
	return moved, nil
}

// moveAll moves the clusters of a node one after the other, and fills in the report.
func (a Admin) moveAll(ctx context.Context, report *api.DrainReport, p operation.Progress) error {
	node := report.GetNode()
	clusters, err := a.clustersOn(ctx, node)
	if err != nil {
		return err
	}
	for i, c := range clusters {
		nth := fmt.Sprintf("cluster %s (%d of %d)", c.Name, i+1, len(clusters))
		p(&api.Event{Step: stepDrain, Node: node, Text: "moving " + nth})
		entry := a.move(ctx, c.Name, node, p)
		if ctx.Err() != nil {
			return fault.Wrap(fault.Aborted, context.Cause(ctx), "cancelled at %s; the node stays cordoned", nth)
		}
		report.Clusters = append(report.Clusters, entry)
	}
	begun := a.Operations.CopyingTo(node)
	all, err := a.Store.Clusters(ctx)
	for _, c := range all {
		stays := slices.ContainsFunc(report.Clusters, func(d *api.DrainedCluster) bool {
			return d.GetName() == c.Name && d.GetProblem() != ""
		})
		if stays || !holdsParts(c, node) && begun[c.Name] == nil {
			continue
		}
		if entry := a.handOn(ctx, c, begun[c.Name], node, p); entry != nil {
			report.Parts = append(report.Parts, entry)
		}
	}
	return err
}

// move moves one cluster. It may have changed while the others were moved, and may finish at any moment.
func (a Admin) move(ctx context.Context, cluster, node string, p operation.Progress) *api.DrainedCluster {
	c, err := a.Store.Cluster(ctx, cluster)
	if why := a.needless(c, err, node); why != "" {
		return &api.DrainedCluster{Name: cluster, Left: why}
	}
	if err == nil {
		err = a.checkMovable(ctx, c, node)
	}
	var taken *api.Checkpoint
	if err == nil {
		taken, err = a.Operations.Relocate(ctx, cluster, p)
	}
	if err != nil {
		if now, unread := a.Store.Cluster(ctx, cluster); unread == nil && now.Since == c.Since && a.finished(now) {
			return &api.DrainedCluster{Name: cluster, Left: poweredOff}
		}
	} else if !taken.GetStopped() {
		return runsOn(cluster, taken)
	}
	return drained(cluster, taken, err)
}

// runsOn returns the entry of a cluster that was saved, but could not be stopped without a loss.
func runsOn(cluster string, taken *api.Checkpoint) *api.DrainedCluster {
	entry := drained(cluster, taken, nil)
	entry.NotFinal, entry.Problem = "", "it was saved, but runs on, because "+taken.GetNotFinal()
	return entry
}

// Why a drain has nothing to save.
const (
	poweredOff = "its guests have powered off"
	elsewhere  = "another command has stopped it, or started it elsewhere"
)

// needless returns why a cluster need not be moved off a node, or nothing. unread is the error of reading its record.
func (a Admin) needless(c store.Cluster, unread error, node string) string {
	switch {
	case errors.Is(unread, store.ErrNotFound):
		return elsewhere
	case unread != nil, life.Of(c).Changing():
	case !life.MayHaveGuests(c), len(c.GuestsOn(node)) == 0:
		return elsewhere
	case a.finished(c):
		return poweredOff
	}
	return ""
}

// finished reports whether all guests of a cluster have powered off.
func (a Admin) finished(c store.Cluster) bool {
	return status.Finished(c, a.Nodes.Reported(c.AssignedNodes()))
}

// drained returns the entry of a report. taken may be nil.
func drained(cluster string, taken *api.Checkpoint, err error) *api.DrainedCluster {
	if err != nil {
		return &api.DrainedCluster{Name: cluster, Problem: text.OneLine(err)}
	}
	return &api.DrainedCluster{
		Name: cluster, CheckpointId: taken.GetId(), Final: taken.GetFinal(), NotFinal: taken.GetNotFinal(),
		Warnings: taken.GetWarnings(),
	}
}

// checkMovable says why a cluster cannot leave a node, before a checkpoint is taken in vain.
func (a Admin) checkMovable(ctx context.Context, c store.Cluster, node string) error {
	if !life.Of(c).Up() {
		return fmt.Errorf("it is %s", status.Word(c.State))
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	pinned := assign.AsPinned(s, c.Assignments)
	for _, g := range s.Guests {
		switch {
		case g.Adopt != "":
			return fmt.Errorf("guest %s is adopted, so only its owner can start it elsewhere", g.Name)
		case pinned.On[g.Name] == node:
			return fmt.Errorf("guest %s is pinned to the node; take a checkpoint, and use "+
				"`fermata rollback %s --on %[1]s=NODE`", g.Name, c.Name)
		}
	}
	seen, err := a.Nodes.Inventory(ctx)
	if err == nil {
		_, err = assign.Guests(s, seen, pinned)
	}
	return err
}
