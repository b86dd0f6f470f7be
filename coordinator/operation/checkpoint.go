package operation

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/rounds"
	"fermata/coordinator/roundstore"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// checkpoint is the operation that takes a checkpoint in one round.
type checkpoint struct {
	*Runner
	req      *api.CheckpointRequest
	progress Progress
	begun    time.Time
	asked    time.Time // the same moment by Config.Clock, or when it was begun again

	// Set by plan.
	first    *api.Checkpoint // result of the same request, if it was repeated; nil: none
	cluster  store.Cluster
	spec     *spec.Spec
	options  round.Options
	infos    []*api.NodeInfo // of the nodes with guests
	members  []deploy.Node
	carried  record.Carried
	memory   uint64 // see rounds.Job
	off      int    // guests that are known to have powered off
	full     bool   // it reads everything, as far as the coordinator knows
	estimate store.Estimate

	repeated bool // a round has been spoilt, so the next may read any share of the guests, and is no measure
	routine  bool // it is a transient one that no operator has asked for

	giveWay func() // aborts a routine one

	stay *rounds.Stay // makes its rounds final ones; may be nil

	spared atomic.Bool // a node has read only what a guest has written since its restore
	lost   lostWork

	stored store.Operation // record left by another leader; only for recover
}

// Checkpoint takes a checkpoint. If ctx ends first, the checkpoint is aborted and the
// guests keep running.
func (r *Runner) Checkpoint(ctx context.Context, req *api.CheckpointRequest, p Progress) (*api.Event, error) {
	if err := r.admit(ctx, req.GetCluster()); err != nil {
		return nil, err
	}
	if err := r.awaitTurn(ctx, req, p); err != nil {
		return nil, err
	}
	if req.GetThenStop() {
		return r.thenStop(ctx, req, p)
	}
	id := operationID(store.Checkpoint, req.GetRequestId())
	return r.do(ctx, store.Checkpoint, req.GetCluster(), id, r.checkpointing(req, p))
}

// BeginCheckpoint returns as soon as a checkpoint has begun, which then continues while the term lasts.
func (r *Runner) BeginCheckpoint(ctx context.Context, req *api.CheckpointRequest) (*api.Operation, error) {
	if req.GetThenStop() {
		return nil, fault.New(fault.Invalid, "only the answer to TakeCheckpoint can say whether a checkpoint was final")
	}
	req.RequestId = cmp.Or(req.GetRequestId(), strings.ToLower(rand.Text()[:10]))
	begun := make(chan error, 1) // receives nil when the round has begun or ended well, and otherwise the error
	tell := func(err error) {
		select {
		case begun <- err:
		default:
		}
	}
	runs := r.Term.Go(func() {
		detached, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
		defer cancel(nil)
		defer context.AfterFunc(r.Term.Context(), func() { cancel(term.ErrDeposed) })()
		_, err := r.Checkpoint(detached, req, func(e *api.Event) {
			if e.GetStep() != stepTurn {
				tell(nil)
			}
		})
		tell(err)
	})
	if !runs {
		return nil, term.ErrDeposed
	}
	select {
	case err := <-begun:
		if err != nil {
			return nil, err
		}
		return r.History.Operation(ctx, operationID(store.Checkpoint, req.GetRequestId()), false)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (r *Runner) checkpointing(req *api.CheckpointRequest, p Progress) *checkpoint {
	return &checkpoint{Runner: r, req: req, progress: p, begun: time.Now(), asked: r.Clock.Now()}
}

func (c *checkpoint) plan(ctx context.Context) (err error) {
	if c.first, err = c.earlier(ctx); err != nil || c.first != nil {
		return err
	}
	if c.cluster, err = c.Store.Cluster(ctx, c.req.GetCluster()); err != nil {
		return err
	}
	if err := life.MayCheckpoint(c.cluster); err != nil {
		return err
	}
	if !c.routine { // the nodes refuse the round, too, but explain less
		if err := c.Status.RefuseEnded(ctx, c.cluster); err != nil {
			return err
		}
	}
	if c.spec, err = spec.Stored(c.cluster.Name, c.cluster.Spec); err != nil {
		return err
	}
	if c.options, err = optionsOf(c.req, c.spec); err != nil {
		return err
	}
	infos, err := c.Nodes.AwaitNamed(ctx, c.cluster.AssignedNodes())
	if err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	if err := c.chooseMembers(ctx, infos); err != nil {
		return err
	}
	c.infos = infos
	if c.Tiers != nil && slices.ContainsFunc(infos, func(n *api.NodeInfo) bool { return n.GetTier() != nil }) {
		if err := c.Tiers.CatchUp(ctx, c.cluster, infos); err != nil {
			return fmt.Errorf("choose an epoch for cluster %s: %w", c.cluster.Name, err)
		}
	}
	c.off, c.memory = status.KnownOff(c.cluster, infos), mostMemory(c.cluster.Name, infos)
	c.full = schedule.ReadsAll(c.cluster) || c.options.Full || c.options.Audit || c.options.Mode == round.ModeStop
	c.estimate = schedule.Cost(c.cluster, c.spec, c.full)
	return c.checkTime()
}

// checkTime refuses a checkpoint that is unlikely to be durable by the time that the request names.
func (c *checkpoint) checkTime() error {
	by := time.Unix(0, c.req.GetFinishByUnixNs())
	left := c.Clock.Until(by)
	if c.req.GetFinishByUnixNs() == 0 || left >= c.estimate.Bound() {
		return nil
	}
	return fault.New(fault.Deadline, "not begun, because it may not be durable by %s: it takes about %s and up to %s, but only %s are left",
		by.UTC().Format(time.RFC3339), c.estimate.Mean.Round(time.Millisecond), c.estimate.Bound().Round(time.Millisecond), max(left, 0).Round(time.Millisecond))
}

// taken adds this checkpoint to what is known about those of its cluster.
func (c *checkpoint) taken(k store.Checkpoints) store.Checkpoints {
	cost := c.Clock.Since(c.asked)
	if k = k.Taken(c.asked, cost); c.repeated {
		return k
	}
	k = k.Measured(c.full && !c.spared.Load(), cost)
	if c.stay != nil { // it says nothing about the work that running guests lose
		return k
	}
	return k.Losing(c.lost.most())
}

// checkImage checks the image of a node, and notes whether it says anything about the cost of a full checkpoint.
func (c *checkpoint) checkImage(image *api.NodeImage) error {
	if slices.ContainsFunc(image.GetReports(), (*api.GuestReport).GetBuiltOnRestore) {
		c.spared.Store(true)
	}
	c.lost.add(image)
	return record.CheckImage(image, c.cluster.GuestsOn(image.GetNode()))
}

// earlier returns the checkpoint that the same request has already produced, if its answer
// was lost. For that, the outcome of every earlier round must be known.
func (c *checkpoint) earlier(ctx context.Context) (*api.Checkpoint, error) {
	if c.req.GetRequestId() != "" && c.req.GetTransient() {
		return c.earlierTransient(ctx)
	}
	return c.earlierStable(ctx)
}

// earlierStable is earlier for a checkpoint in the repository.
func (c *checkpoint) earlierStable(ctx context.Context) (*api.Checkpoint, error) {
	if c.req.GetRequestId() == "" {
		return nil, nil
	}
	if err := c.records.SettleBefore(ctx, c.req.GetCluster()); err != nil {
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
		Cut: cut, SkewBudget: s.Policies.SkewBudget, GuestTimeout: s.Policies.GuestTimeout,
		Mode: mode, Full: req.GetFull(), Audit: req.GetAudit(),
	}
	if req.GetThenStop() && cut != round.CutBarrier {
		return options, fault.New(fault.Invalid, "a final checkpoint pauses all guests at once, so its cut is a barrier")
	}
	return options, fault.Wrap(fault.Invalid, options.Check(), "")
}

func (c *checkpoint) run(ctx context.Context) (*api.Event, error) {
	if c.first != nil {
		c.Logger.Info("a repeated request is answered with its checkpoint", "checkpoint", c.first.GetId(), "request", c.req.GetRequestId())
		return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: c.first}}, nil
	}
	take := c.takeStable
	if c.req.GetTransient() {
		take = c.takeBestLevel
	}
	event, err := take(ctx)
	return event, c.Archive.ExplainFull(ctx, err)
}

// take takes the checkpoint in a round of its own.
func (c *checkpoint) take(ctx context.Context) (*api.Event, error) {
	name := c.cluster.Name
	if err := c.records.SettleBefore(ctx, name); err != nil {
		return nil, err
	}
	if err := c.Archive.Own(ctx); err != nil {
		return nil, err
	}
	if c.cluster.Tier.Draining.Epoch != 0 { // it outlasts this round, and its drain may have failed before marking
		c.Tiers.HoldBases(ctx, name)
	}
	epoch, err := c.leader.NextEpoch(ctx, name, nil)
	if err != nil {
		return nil, err
	}
	op, err := c.begin(ctx, store.Operation{Kind: store.Checkpoint, Cluster: name, Epoch: epoch}, nil)
	if err != nil {
		return nil, err
	}
	job := c.job(epoch)
	outcome := c.Archive.Outcome(job.Round, c.about(epoch), c.skew())
	job.Store, job.Outcome = c.records.Of(op, c.taken), outcome
	err = c.Rounds.Run(c.Term.Context(), ctx, job)
	if err != nil {
		return nil, err
	}
	if len(c.cluster.Tier.Bases()) > 0 {
		c.Tiers.ReleaseBases(ctx, name)
	}
	done, err := outcome.Checkpoint()
	if err != nil {
		return nil, err
	}
	for _, warning := range done.GetWarnings() {
		c.Logger.Warn("checkpoint has a warning", "cluster", name, "epoch", epoch, "warning", warning)
	}
	c.Logger.Info("checkpoint taken", "cluster", name, "epoch", epoch, "resumed", time.Duration(done.ResumedUs)*time.Microsecond,
		"stored-bytes", done.StoredBytes, "elapsed", time.Since(c.begun))
	return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: done}}, nil
}

// job describes the round of an epoch, but not where it is decided.
func (c *checkpoint) job(epoch uint64) rounds.Job {
	return rounds.Job{
		Round: round.ID{Cluster: c.cluster.Name, Epoch: round.Epoch(epoch)}, Fence: c.Term.Fence().API(),
		Members: c.members, MemoryBytes: c.memory, Options: c.options, Stay: c.stay,
		Lost: c.Nodes.Lost, CheckImage: c.checkImage, Progress: c.progress,
	}
}

// about returns what is known about the checkpoint of an epoch before its round.
func (c *checkpoint) about(epoch uint64) record.Taken {
	t := record.TakenOf(c.spec, c.cluster.Spec)
	t.Cluster, t.Epoch, t.Fence, t.Carried = c.cluster.Name, epoch, c.Term.Fence().API(), c.carried
	t.Label, t.Request, t.Begun, t.Estimate = c.req.GetLabel(), c.req.GetRequestId(), c.begun, c.estimate.Mean
	t.ChannelsRecorded, t.Cut = !c.req.GetDiscardChannels(), c.options.Cut
	t.Descent = record.DescentOf(c.cluster, epoch)
	return t
}

// skew returns how far apart the cuts of the guests may be by the clocks of their nodes; 0: that does not matter.
func (c *checkpoint) skew() time.Duration {
	if c.options.Cut != round.CutColoured {
		return 0 // at a barrier all guests stand still at the same time
	}
	return c.options.SkewBudget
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
	rec, err := roundstore.Decode(op)
	if err != nil {
		return err
	}
	members, err := c.records.Members(ctx, rec)
	if err != nil {
		return err
	}
	outcome, err := c.Rounds.Recover(ctx, rec, rounds.Job{
		Round: rec.Round, Fence: c.Term.Fence().API(), Members: members, Options: rec.Options,
		CheckImage: func(*api.NodeImage) error { return fault.New(fault.Internal, "a recovered round persists nothing") },
		Store:      c.records.Of(op.ID, func(k store.Checkpoints) store.Checkpoints { return k.Taken(op.Started, k.Cost) }),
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

// CancelCheckpoint aborts the checkpoint that is being taken of a cluster, if that is still
// possible, and any repeated request that waits for it. The callers of these requests
// receive the outcome.
func (r *Runner) CancelCheckpoint(cluster string) error {
	found := r.History.Cancel(func(op *api.Operation) bool {
		return op.GetKind() == history.Checkpoint && op.GetCluster() == cluster && op.GetBy() != history.Automatic
	})
	if !found {
		return fault.New(fault.NotFound, "no checkpoint of cluster %s is in progress", cluster)
	}
	return nil
}

// cutFor returns the requested kind of cut, or the one that suits the cluster. Frames that
// bypass the switch carry no colour, so they need a barrier.
func cutFor(req *api.CheckpointRequest, s *spec.Spec) (round.Cut, error) {
	if req.Cut != nil {
		cut, err := req.GetCut().Domain()
		if err == nil && cut != round.CutBarrier && s.InKernel() {
			err = fault.New(fault.Invalid, "cluster %s has a network with the transport kernel, so its cut is a barrier", s.Name)
		}
		return cut, err
	}
	if len(s.OffFabric()) > 0 || s.InKernel() || req.GetThenStop() {
		return round.CutBarrier, nil
	}
	return round.CutColoured, nil
}
