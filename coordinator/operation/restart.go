package operation

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// restart is the operation that restarts a cluster from a checkpoint.
type restart struct {
	*Runner
	req     *api.RestartRequest
	cluster string
	up      *incarnate.Raise
	search  search
	begun   time.Time
	stays   bool // guests that run stay on their nodes; see place

	continues bool // the leader restarts a waiting cluster

	refused assign.Refusals // set while a planner runs
	source  *source         // set by plan
}

// Restart restarts a cluster from a checkpoint. It needs only the repository: if the store
// does not know the cluster, Restart creates it from the specification in the manifest.
func (r *Runner) Restart(ctx context.Context, req *api.RestartRequest, p Progress) (*api.Event, error) {
	o, err := r.restarting(req, p)
	if err != nil {
		return nil, err
	}
	if o.stays = req.GetRollback(); req.GetDryRun() {
		return o.rehearse(ctx)
	}
	result, err := r.doOnce(ctx, store.Restart, o.cluster, req.GetRequestId(), o)
	if err != nil {
		return nil, err
	}
	return o.arrive(ctx, result)
}

func (r *restart) screen(ctx context.Context) error {
	if r.req.GetRollback() || r.Term.Claimed(r.cluster) == "" {
		return nil
	}
	if err := r.up.Look(ctx, nil); err != nil {
		return err
	}
	return r.checkIdle(ctx)
}

// answer reports the checkpoint and the present placement. The rest of the first report was not stored.
func (r *restart) answer(_ context.Context, c store.Cluster, done store.Completion) (*api.Event, error) {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return nil, err
	}
	from := manifest.Round{Cluster: r.search.cluster, Epoch: cmp.Or(done.Checkpoint, r.search.named)}
	report := r.report(&source{spec: s, Plan: incarnate.Plan{Layout: assign.Layout{Where: c.Assignments}, From: from}})
	report.Warnings = []string{"the restart succeeded, but its report was lost; see fermata operations show " + done.ID}
	return &api.Event{Result: &api.Event_Restart{Restart: report}}, nil
}

// rehearse does a dry run. It changes nothing, so it does not claim the cluster.
func (r *restart) rehearse(ctx context.Context) (*api.Event, error) {
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "dry run for cluster " + r.cluster, Cluster: r.cluster})
	if err != nil {
		return nil, err
	}
	defer end()
	if err := r.choose(ctx); err != nil {
		return nil, failed(ctx, r.up, err)
	}
	return &api.Event{Result: &api.Event_Restart{Restart: r.report(r.source)}}, nil
}

func (r *Runner) restarting(req *api.RestartRequest, p Progress) (*restart, error) {
	from, err := record.ParseFrom(req.GetCluster(), req.GetFrom())
	if err != nil {
		return nil, err
	}
	memory, err := memoryLoading(req.GetMemory())
	if err != nil {
		return nil, err
	}
	up := r.leader.Raise(incarnate.Order{
		Kind: store.Restart, Into: req.GetCluster(), Request: req, StepClock: req.GetStepClock(), Memory: memory,
		ReadData: req.GetReadData() || req.GetDryRun(), Progress: p, AnyVendor: req.GetAnyCpuVendor(),
	})
	return &restart{
		Runner: r, req: req, cluster: req.GetCluster(), up: up, begun: time.Now(),
		search: search{up: up, cluster: req.GetCluster(), named: from},
	}, nil
}

// reviveRestart continues a restart that another coordinator began. It uses the checkpoint
// that was chosen then. If that proves damaged and the operator named none, it tries older
// ones.
func (r *Runner) reviveRestart(rec store.Operation) (operation, error) {
	req := &api.RestartRequest{}
	in, err := incarnate.IntentOf(rec, req)
	if err != nil {
		return nil, err
	}
	o, err := r.restarting(req, quiet)
	if err != nil {
		return nil, err
	}
	o.search.newest, o.search.oldest = in.Checkpoint, in.Oldest
	o.up.Resume(rec, in)
	return o, nil
}

func (r *restart) recover(ctx context.Context) error { return r.carryOn(ctx, r.up, r) }

// mayPlanAgain returns an error if a restart that has touched guests has to fail instead of making a new plan.
func (r *restart) mayPlanAgain(ctx context.Context) error {
	if !r.continues && !r.up.Automatic || r.up.Phase() != incarnate.Touched {
		return nil
	}
	c, err := r.Store.Outline(ctx, r.cluster)
	if err != nil || life.MayPlanAgain(c) {
		return err
	}
	return cmp.Or[error](r.up.Look(ctx, nil), fault.New(fault.Unavailable, "its restart was interrupted"))
}

func (r *restart) plan(ctx context.Context) error {
	err := failed(ctx, r.up, r.choose(ctx))
	if err != nil { // otherwise run records the damage
		r.search.recordDamage(ctx)
	}
	return err
}

func (r *restart) choose(ctx context.Context) error {
	if err := r.mayPlanAgain(ctx); err != nil {
		return err
	}
	if err := r.Archive.CheckOwner(ctx); err != nil {
		return err
	}
	if r.search.named == 0 { // settle earlier rounds first, so that the newest checkpoint cannot change afterwards
		if err := r.records.Settle(ctx, r.cluster); err != nil {
			r.Logger.Warn("restarting although the outcome of an earlier round is not settled", "cluster", r.cluster, "error", err)
		}
	}
	if err := r.search.list(ctx); err != nil {
		return err
	}
	if err := r.up.Look(ctx, r.req.GetNodes()); err != nil {
		return err
	}
	if slices.ContainsFunc(r.up.Seen.Guests(r.cluster), func(g *api.GuestStatus) bool { return g.GetMemory().GetDamaged() }) {
		r.up.Memory = api.MemoryLoading_MEMORY_LOADING_EAGER // or the guests could meet the same damage again
	}
	if err := r.checkIdle(ctx); err != nil {
		return err
	}
	if err := r.up.CheckFenceable(ctx); err != nil {
		return err
	}
	return r.next(ctx)
}

// next chooses the first candidate that looks intact and that the nodes can restore.
func (r *restart) next(ctx context.Context) error {
	return r.search.next(ctx, func(from manifest.Round) error {
		src, err := r.inspect(ctx, from)
		if err != nil {
			return err
		}
		if src, err = r.negotiate(ctx, src); err != nil {
			return fmt.Errorf("restart from %s: %w", from, err)
		}
		r.source = src
		return nil
	})
}

// negotiate returns src if its nodes accept it, or else a plan for the same checkpoint that other nodes accept.
func (r *restart) negotiate(ctx context.Context, src *source) (*source, error) {
	err := r.up.Negotiate(ctx, &src.Plan, r.planner(&src))
	return src, err
}

// planner makes further plans for the checkpoint of *latest, and keeps each of them there.
func (r *restart) planner(latest **source) incarnate.Planner {
	return func(ctx context.Context, refused assign.Refusals) (*incarnate.Plan, error) {
		r.refused = refused
		defer func() { r.refused = nil }() // another checkpoint may need less
		src, err := r.inspect(ctx, (*latest).From)
		if err != nil {
			return nil, err
		}
		*latest = src
		return &src.Plan, nil
	}
}

// checkIdle refuses a running cluster unless the request is a rollback. It relies on the
// nodes, not on the store: the store may not know a cluster that is running, and may list
// one as running whose guests died long ago.
func (r *restart) checkIdle(ctx context.Context) error {
	if r.req.GetRollback() || r.up.Phase() != incarnate.Planning {
		return nil
	}
	name := r.cluster
	c, err := r.Store.Cluster(ctx, name)
	switch {
	case err == nil && !life.Of(c).Up():
		return nil // any guests of a broken cluster are leftovers
	case err != nil && !errors.Is(err, store.ErrNotFound):
		return err
	}
	for _, g := range r.up.Seen.Guests(name) {
		if incarnate.MayRun(g) {
			return fault.New(fault.Busy, "cluster %s is running (guest %s on node %s); use rollback", name, g.GetName(), g.GetNode())
		}
	}
	for _, node := range c.Assignments {
		if v := r.up.Seen.Find(node); v != nil && v.Alive && !v.Answered {
			return fault.New(fault.Busy, "cluster %s may be running: node %s does not answer but holds its lease; use rollback", name, node)
		}
	}
	return nil
}

// maxRaises bounds the attempts of a restart that has already ended guests and then lost a
// node. The other nodes may have room.
const maxRaises = 3

func (r *restart) run(ctx context.Context) (*api.Event, error) {
	report, err := r.restore(ctx)
	err = failed(ctx, r.up, err)
	r.search.recordDamage(ctx)
	if err != nil {
		return nil, err
	}
	report.Warnings = append(report.Warnings, r.up.Warnings...)
	return &api.Event{Result: &api.Event_Restart{Restart: report}}, nil
}

// restore restarts from the chosen checkpoint. If a node finds damage that the check did
// not see, it tries the next one.
func (r *restart) restore(ctx context.Context) (*api.RestartReport, error) {
	for {
		report, err := r.try(ctx)
		if err == nil {
			return report, nil
		}
		if !r.search.skip(ctx, r.source.From, err) {
			return nil, r.search.withSkipped(err)
		}
		if err := r.next(ctx); err != nil {
			return nil, err
		}
	}
}

// try restarts from one checkpoint. After an error of class corrupt, no guest of the
// attempt remains, and the next checkpoint may be tried.
func (r *restart) try(ctx context.Context) (*api.RestartReport, error) {
	if err := r.prepareRecord(ctx, r.source); err != nil {
		return nil, err
	}
	up, err := r.up.Insist(ctx, &r.source.Plan, r.planner(&r.source))
	for n := 1; n < maxRaises && r.worthRepeating(err); n++ {
		again, lookErr := r.lookAgain(r.source.From)
		if lookErr != nil {
			return nil, errors.Join(err, lookErr)
		}
		r.Logger.Warn("restarting again, because the old guests have already been ended", "cluster", r.cluster, "checkpoint", again.From.String(), "error", err)
		r.source = again
		up, err = r.up.Insist(r.Term.Context(), &again.Plan, r.planner(&r.source))
	}
	src := r.source
	if err != nil {
		err = fmt.Errorf("restart from %s: %w", src.From, err)
		if fault.ClassOf(err) == fault.Corrupt {
			err = errors.Join(err, r.up.Discard(src.Plan))
		}
		return nil, err
	}
	took := time.Since(r.begun)
	if err := r.up.Succeed(); err != nil {
		return nil, err
	}
	report := r.report(src)
	report.RestartUs, report.FramesInjected = uint64(took.Microseconds()), up.FramesInjected
	report.Steps, report.Loads = up.Steps, up.Loads
	report.ClockStepped, report.ClockNotStepped = r.up.StepClock, up.ClockNotStepped
	report.FirmwareReplaced, report.MemoryMissing = r.lacking(up.Lacking)
	r.Logger.Info("cluster restarted", "cluster", r.cluster, "epoch", r.up.Epoch(), "checkpoint", report.CheckpointId,
		"frames-injected", up.FramesInjected, "elapsed", time.Since(r.begun))
	return report, nil
}

// worthRepeating reports whether a failed attempt is followed by another. While the old guests can be kept, it is not:
// they get no lease until the operation has failed, so their nodes would fence them meanwhile.
func (r *restart) worthRepeating(err error) bool {
	return incarnate.Uncertain(err) && r.up.Replaces() && r.up.Irrevocable() && r.Term.Context().Err() == nil
}

// recheckBudget bounds the checks for a further attempt. Nobody can cancel them.
const recheckBudget = time.Minute

// lookAgain plans again with the nodes that answer now.
func (r *restart) lookAgain(from manifest.Round) (*source, error) {
	ctx := r.Term.Context()
	if err := r.mayPlanAgain(ctx); err != nil {
		return nil, err
	}
	if err := r.up.Look(ctx, nil); err != nil {
		return nil, err
	}
	src, err := r.inspect(ctx, from)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, recheckBudget)
	defer cancel()
	if accepted, err := r.negotiate(ctx, src); err == nil {
		return accepted, nil
	}
	return src, nil // nothing is left to lose, and the attempt reports the obstacle
}

// prepareRecord makes sure that the cluster has a record, and decides whether a failure can restore it.
func (r *restart) prepareRecord(ctx context.Context, src *source) error {
	c, err := r.Store.Cluster(ctx, r.cluster)
	if errors.Is(err, store.ErrNotFound) {
		src.NoWayBack = true
		return r.storeCluster(ctx, r.cluster, src.Spec, store.AfterAutomatic) // any release may have written its rules
	}
	if err != nil {
		return err
	}
	differs, err := src.replacesSpecOf(c)
	if differs {
		r.Logger.Warn("replacing the cluster's specification by that of the checkpoint", "cluster", r.cluster, "epoch", src.From.Epoch)
		src.NoWayBack = true
	}
	return err
}

// replacesSpecOf reports whether the specification of a cluster differs from that of the source in more than its policies.
func (s *source) replacesSpecOf(c store.Cluster) (bool, error) {
	next, err := spec.WithPoliciesOf(c.Spec, s.Spec)
	return err == nil && !bytes.Equal(c.Spec, next), err
}
