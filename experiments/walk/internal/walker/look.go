package walker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/visit"
	"fermata/protocol/api"
)

// ask makes one call of the coordinator. A step may use it only if it is alone.
func ask[Request, Reply any](ctx context.Context, w *walker,
	call func(api.OperatorClient, context.Context, Request, ...grpc.CallOption) (Reply, error), req Request,
) (reply Reply, err error) {
	ctx, cancel := context.WithTimeout(ctx, w.patience())
	defer cancel()
	if w.client == nil {
		if w.client, err = w.rig.Dial(ctx); err != nil {
			return reply, err
		}
	}
	if reply, err = call(w.client.Operator(), ctx, req); err != nil { // this connection would now back off
		err, w.client = errors.Join(err, w.client.Close()), nil
	}
	return reply, err
}

func (w *walker) awaitNodes(ctx context.Context) error {
	return w.await(ctx, model.Stuck, func() error { return w.checkNodes(ctx) })
}

// checkNodes returns an error unless all nodes are well.
func (w *walker) checkNodes(ctx context.Context) error {
	if err := w.rig.Crashed(); err != nil {
		return model.Crash.Found("%v", err)
	}
	for _, host := range w.rig.Nodes {
		n, err := ask(ctx, w, api.OperatorClient.GetNode, &api.GetNodeRequest{Name: host.Name})
		if err != nil {
			return err
		}
		problem := n.GetRepositoryProblem() + n.GetTier().GetProblem()
		if !n.GetAlive() || problem != "" || !host.RanAt(time.Unix(0, n.GetLastSeenUnixNs())) {
			return fmt.Errorf("node %s: %s", host.Name, cmp.Or(problem, "it has not reported"))
		}
	}
	return nil
}

// look updates the clusters. It returns an error while anything but routine work is in progress.
func (w *walker) look(ctx context.Context) error {
	ops, err := ask(ctx, w, api.OperatorClient.ListOperations, &api.ListOperationsRequest{Last: 1})
	if err != nil {
		return err
	}
	for _, op := range ops.GetOperations() {
		routine := op.GetBy() == history.Automatic &&
			slices.Contains([]string{history.Checkpoint, history.DrainCheckpoint, history.Retention}, op.GetKind())
		if op.GetState() == api.OperationState_OPERATION_STATE_RUNNING && !routine {
			return fmt.Errorf("the operation %s of cluster %s is running", op.GetKind(), op.GetCluster())
		}
	}
	list, err := ask(ctx, w, api.OperatorClient.ListClusters, &api.ListClustersRequest{})
	if err == nil {
		w.clusters = slices.DeleteFunc(list.GetClusters(), func(c *api.Cluster) bool {
			return strings.HasPrefix(c.GetName(), campaignPrefix)
		})
		w.notePolicies()
	}
	return err
}

func (w *walker) clusterNamed(name string) *api.Cluster {
	for _, c := range w.clusters {
		if c.GetName() == name {
			return c
		}
	}
	return nil
}

// collect completes the turn with the checkpoints and events. Events are stored a little later than they happen.
func (w *walker) collect(ctx context.Context) error {
	end := time.Now().Add(w.patience() / 6)
	return w.await(ctx, model.Stuck, func() error {
		late := time.Now().After(end)
		if err := cmp.Or(w.list(ctx), w.readEvents(ctx)); err != nil {
			return err
		}
		t := &w.turn
		t.awaited = slices.DeleteFunc(t.awaited, func(kind string) bool { return slices.Contains(t.seen, kind) })
		if !late && (len(t.awaited) > 0 || w.model.Misses(t.Turn)) {
			return errors.New("an event is missing")
		}
		if len(t.awaited) > 0 {
			return model.MissingEvent.Found("there was no event %s", t.awaited[0])
		}
		return nil
	})
}

// list notes the checkpoints that exist.
func (w *walker) list(ctx context.Context) error {
	list, err := ask(ctx, w, api.OperatorClient.ListCheckpoints, &api.ListCheckpointsRequest{})
	if err != nil {
		return err
	}
	w.turn.Listed = nil
	for _, c := range list.GetCheckpoints() {
		begun := time.Unix(0, c.GetCreatedUnixNs())
		w.turn.Listed = append(w.turn.Listed, model.Checkpoint{
			ID: c.GetId(), Cluster: c.GetCluster(), Epoch: c.GetEpoch(), Cut: lasting(begun, c.GetResumedUs()),
			Transient: c.GetLevel() == api.LevelTransient, Labelled: c.GetLabel() != "",
		})
		if c.GetDamage() != "" {
			w.turn.Damage = append(w.turn.Damage, "the list says of "+c.GetId()+": "+c.GetDamage())
		}
	}
	slices.SortStableFunc(w.turn.Listed, func(a, b model.Checkpoint) int { return cmp.Compare(a.Epoch, b.Epoch) })
	return nil
}

func lasting(from time.Time, us uint64) model.Span {
	return model.Span{From: from, To: from.Add(time.Duration(us) * time.Microsecond)}
}

// cursor is the latest entry of the history that the walker has read.
type cursor struct {
	number uint64 // 0 after etcd has gone back, when numbers repeat
	unixNs int64
}

func (w *walker) readEvents(ctx context.Context) error {
	entries, err := ask(ctx, w, readHistory, &api.ReadHistoryRequest{After: w.history.number})
	for _, e := range entries {
		if e.GetUnixNs() > w.history.unixNs {
			w.history = cursor{e.GetNumber(), e.GetUnixNs()}
			w.noteEvent(e)
		}
	}
	return err
}

func readHistory(c api.OperatorClient, ctx context.Context, //nolint:revive // the form of a method expression
	req *api.ReadHistoryRequest, _ ...grpc.CallOption,
) (entries []*api.HistoryEntry, err error) {
	stream, err := c.ReadHistory(ctx, req)
	for err == nil {
		var reply *api.ReadHistoryReply
		reply, err = stream.Recv()
		entries = append(entries, reply.GetEntries()...)
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return entries, err
}

func (w *walker) noteEvent(e *api.HistoryEntry) {
	t, op := &w.turn, e.GetOperation()
	t.seen = append(t.seen, e.GetKind())
	if op == nil || op.GetBy() == history.Automatic {
		w.log("  event %s %s %s %s: %s", e.GetKind(), e.GetCluster(), e.GetNode(), e.GetGuest(), e.GetText())
		w.saw("events", e.GetKind())
	}
	if slices.Contains(pausingOperations, op.GetKind()) {
		t.Leaves = append(t.Leaves, model.Leave{
			Span: model.Span{From: time.Unix(0, op.GetBegunUnixNs()), To: time.Unix(0, e.GetUnixNs())}, Cluster: e.GetCluster(),
		})
	}
	switch e.GetKind() {
	case "checkpoint-dropped":
		t.Dropped = append(t.Dropped, e.GetText())
	case history.Damage:
		if !strings.HasPrefix(e.GetCluster(), visit.HarmedPrefix) {
			t.Damage = append(t.Damage, "an event says: "+e.GetText())
		}
	case history.NodeLost:
		t.mayFall, t.Away, w.disturbed = true, append(t.Away, e.GetNode()), time.Now()
		t.lost, t.Unended = append(t.lost, e.GetNode()), append(t.Unended, e.GetNode())
	case history.Recovery + history.Done, history.Recovery + history.Failed:
		t.Restores = append(t.Restores, model.Restore{
			Span:    model.Span{From: time.Unix(0, op.GetBegunUnixNs()), To: time.Unix(0, e.GetUnixNs())},
			Cluster: e.GetCluster(), Source: op.GetCheckpointId(), Choice: model.Recovery, Done: op.GetCheckpointId() != "",
		})
	}
}
