package operation

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/record"
	"fermata/coordinator/rounds"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// checkpoint is the operation that takes a checkpoint in one round.
type checkpoint struct {
	*Runner
	id       string // of the operation; empty: the request has no ID
	req      *api.CheckpointRequest
	progress Progress
	begun    time.Time
	asked    time.Time // the same moment by Config.Clock

	// Set by plan.
	first   *api.Checkpoint // result of the same request, if it was repeated; nil: none
	cluster store.Cluster
	spec    *spec.Spec
	options round.Options
	members []deploy.Node

	stored store.Operation // record left by another leader; only for recover
}

// Checkpoint takes a checkpoint. If ctx ends first, the checkpoint is aborted and the
// guests keep running.
func (r *Runner) Checkpoint(ctx context.Context, req *api.CheckpointRequest, p Progress) (*api.Event, error) {
	var id string
	if req.GetRequestId() != "" {
		id = fmt.Sprintf("%s-%s", store.Checkpoint, req.GetRequestId())
	}
	return r.do(ctx, store.Checkpoint, req.GetCluster(), id, r.checkpointing(id, req, p))
}

func (r *Runner) checkpointing(id string, req *api.CheckpointRequest, p Progress) *checkpoint {
	return &checkpoint{Runner: r, id: id, req: req, progress: p, begun: time.Now(), asked: r.Clock.Now()}
}

func (c *checkpoint) plan(ctx context.Context) (err error) {
	if c.first, err = c.earlier(ctx); err != nil || c.first != nil {
		return err
	}
	if c.cluster, err = c.Store.Cluster(ctx, c.req.GetCluster()); err != nil {
		return err
	}
	switch state := c.cluster.State; state {
	case api.ClusterState_CLUSTER_STATE_RUNNING:
	case api.ClusterState_CLUSTER_STATE_STARTING, api.ClusterState_CLUSTER_STATE_STOPPING:
		return fault.New(fault.Busy, "cluster %s is %s", c.cluster.Name, status.Word(state))
	default:
		return fault.New(fault.Invalid, "cluster %s is %s; only running clusters can be checkpointed", c.cluster.Name, status.Word(state))
	}
	if err := c.Status.RefuseEnded(ctx, c.cluster); err != nil {
		return err
	}
	if c.spec, err = spec.Stored(c.cluster.Name, c.cluster.Spec); err != nil {
		return err
	}
	if c.options, err = optionsOf(c.req, c.spec); err != nil {
		return err
	}
	c.members, err = c.membersOf(ctx, c.cluster)
	return err
}

// earlier returns the checkpoint that the same request has already produced, if its answer
// was lost. For that, the outcome of every earlier round must be known.
func (c *checkpoint) earlier(ctx context.Context) (*api.Checkpoint, error) {
	if c.req.GetRequestId() == "" {
		return nil, nil
	}
	if err := c.settleBefore(ctx, c.req.GetCluster()); err != nil {
		return nil, err
	}
	return c.Archive.OfRequest(ctx, c.req.GetCluster(), c.req.GetRequestId())
}

// optionsOf returns the options of the round.
func optionsOf(req *api.CheckpointRequest, s *spec.Spec) (round.Options, error) {
	mode, modeErr := req.GetMode().Domain()
	cut, cutErr := cutFor(req, s)
	if err := cmp.Or(modeErr, cutErr); err != nil {
		return round.Options{}, err
	}
	options := round.Options{
		PauseBudget: s.Policies.PauseBudget, DiscardChannels: req.GetDiscardChannels(),
		Cut: cut, SkewBudget: s.Policies.SkewBudget,
		Mode: mode, Full: req.GetFull(), Audit: req.GetAudit(),
	}
	return options, fault.Wrap(fault.Invalid, options.Check(), "")
}

func (c *checkpoint) run(ctx context.Context) (*api.Event, error) {
	if c.first != nil {
		c.Logger.Info("a repeated request is answered with its checkpoint", "checkpoint", c.first.GetId(), "request", c.req.GetRequestId())
		return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: c.first}}, nil
	}
	name := c.cluster.Name
	if err := c.settleBefore(ctx, name); err != nil {
		return nil, err
	}
	if err := c.Archive.Own(ctx); err != nil {
		return nil, err
	}
	epoch, err := c.nextEpoch(ctx, name, nil)
	if err != nil {
		return nil, err
	}
	op, err := c.Term.Begin(ctx, store.Operation{ID: c.id, Kind: store.Checkpoint, Cluster: name, Epoch: epoch}, nil)
	if err != nil {
		return nil, err
	}
	id := round.ID{Cluster: name, Epoch: round.Epoch(epoch)}
	skew := c.options.SkewBudget
	if c.options.Cut != round.CutColoured {
		skew = 0 // at a barrier all guests stand still at the same time, so clock differences do not matter
	}
	outcome := c.Archive.Outcome(id, record.Taken{
		Cluster: name, Epoch: epoch, Label: c.req.GetLabel(), Request: c.req.GetRequestId(), Spec: c.cluster.Spec, Fence: c.Term.Fence().API(),
		ChannelsRecorded: !c.req.GetDiscardChannels(), Cut: c.options.Cut,
		Networks: c.spec.OnFabric(), Unrecorded: c.spec.Unrecorded(), OffFabric: c.spec.OffFabric(), Begun: c.begun,
	}, skew)
	err = c.Rounds.Run(c.Term.Context(), ctx, rounds.Job{
		Round: id, Fence: c.Term.Fence().API(), Members: c.members,
		Options:    c.options,
		Lost:       c.Nodes.Lost,
		CheckImage: func(image *api.NodeImage) error { return record.CheckImage(image, c.cluster.GuestsOn(image.GetNode())) },
		Store:      c.roundStore(op, func(k store.Checkpoints) store.Checkpoints { return k.Taken(c.asked, c.Clock.Since(c.asked)) }),
		Outcome:    outcome,
		Progress:   c.progress,
	})
	if err != nil {
		return nil, err
	}
	done, err := outcome.Checkpoint()
	if err != nil {
		return nil, err
	}
	c.Logger.Info("checkpoint taken", "cluster", name, "epoch", epoch, "resumed", time.Duration(done.ResumedUs)*time.Microsecond,
		"stored-bytes", done.StoredBytes, "elapsed", time.Since(c.begun))
	return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: done}}, nil
}

// recover decides a round that was left in flight. The round is aborted unless the
// repository holds its commit.
func (c *checkpoint) recover(ctx context.Context) error {
	op := c.stored
	if len(op.Phase) == 0 {
		// The record of a round is stored before its first call, so no node knows of this
		// one.
		return c.Term.End(op.Cluster, op.ID, nil)
	}
	rec, err := decodeRound(op)
	if err != nil {
		return err
	}
	members, err := c.roundMembers(ctx, rec)
	if err != nil {
		return err
	}
	outcome, err := c.Rounds.Recover(ctx, rec, rounds.Job{
		Round: rec.Round, Fence: c.Term.Fence().API(), Members: members, Options: rec.Options,
		CheckImage: func(*api.NodeImage) error { return fault.New(fault.Internal, "a recovered round persists nothing") },
		Store:      c.roundStore(op.ID, func(k store.Checkpoints) store.Checkpoints { return k.Taken(op.Started, k.Cost) }),
		Outcome:    c.Archive.Closing(rec.Round),
		Progress:   quiet,
	})
	if c.Term.Context().Err() == nil && fault.ClassOf(err) == fault.Unknown {
		c.Logger.Warn("round set aside: the repository does not report its outcome", "cluster", op.Cluster, "epoch", op.Epoch, "error", err)
		return nil
	}
	if err != nil {
		return err
	}
	c.Logger.Info("round recovered", "cluster", op.Cluster, "epoch", op.Epoch, "outcome", outcome)
	return nil
}

// roundMembers returns the nodes of a round as recorded in the store.
func (r *Runner) roundMembers(ctx context.Context, rec round.Record) ([]deploy.Node, error) {
	infos, err := r.Store.Nodes(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	var members []deploy.Node
	for _, m := range rec.Members {
		member := deploy.Node{Name: string(m)}
		for _, info := range infos {
			if info.GetName() == member.Name {
				member = deploy.NodeOf(info)
			}
		}
		members = append(members, member)
	}
	return members, nil
}

// cancellable returns a copy of ctx that CancelCheckpoint can also end, until forget is
// called.
func (r *Runner) cancellable(ctx context.Context, kind store.Kind, cluster string) (_ context.Context, forget func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	o := &running{kind: kind, cluster: cluster, cancel: cancel}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running[o] = true
	return ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.running, o)
		cancel(nil)
	}
}

// CancelCheckpoint aborts the checkpoint that is being taken of a cluster, if that is still
// possible, and any repeated request that waits for it. The callers of these requests
// receive the outcome.
func (r *Runner) CancelCheckpoint(cluster string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	found := false
	for o := range r.running {
		if o.kind == store.Checkpoint && o.cluster == cluster {
			found = true
			o.cancel(fault.New(fault.Aborted, "at the operator's request"))
		}
	}
	if !found {
		return fault.New(fault.NotFound, "no checkpoint of cluster %s is in progress", cluster)
	}
	return nil
}

// membersOf returns the nodes with guests of the cluster. It refuses a node whose lease has
// expired, because the round could only wait for it.
func (r *Runner) membersOf(ctx context.Context, c store.Cluster) ([]deploy.Node, error) {
	names := slices.Compact(slices.Sorted(maps.Values(c.Assignments)))
	infos, err := r.Nodes.Await(ctx, names)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	var members []deploy.Node
	for _, name := range names {
		i := slices.IndexFunc(infos, func(n *api.NodeInfo) bool { return n.GetName() == name })
		switch {
		case i < 0:
			return nil, fault.New(fault.Unavailable, "node %s, which runs guests %s, is not registered", name, strings.Join(c.GuestsOn(name), ", "))
		case !infos[i].GetAlive():
			return nil, fault.New(fault.Unavailable, "node %s, which runs guests %s, has not been heard from since %s",
				name, strings.Join(c.GuestsOn(name), ", "), time.Unix(0, infos[i].GetLastSeenUnixNs()).UTC().Format(time.RFC3339))
		}
		members = append(members, deploy.NodeOf(infos[i]))
	}
	if len(members) == 0 {
		return nil, fault.New(fault.Internal, "cluster %s runs but has no nodes", c.Name)
	}
	return members, nil
}

// cutFor returns the requested kind of cut, or the one that suits the cluster. Frames that
// bypass the fabric carry no colour, so they need a barrier.
func cutFor(req *api.CheckpointRequest, s *spec.Spec) (round.Cut, error) {
	if req.Cut != nil {
		return req.GetCut().Domain()
	}
	if len(s.OffFabric()) > 0 {
		return round.CutBarrier, nil
	}
	return round.CutColoured, nil
}
