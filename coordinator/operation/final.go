package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/pace"
	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/outside"
	"fermata/protocol/round"
	"fermata/protocol/text"
)

// final is the checkpoint of saveAndStop. Its guests stay paused after the cut, so that they can be ended without
// having run again.
type final struct {
	*checkpoint
	order order
	meter *pace.Meter

	obstacle error // why the guests run on after the cut, as they do with older agents
	stopping bool  // the end of the guests has been tried

	late *lateness // nil until the order's watch lets the guests run
}

func (r *Runner) finalising(o order) *final {
	f := &final{order: o, meter: pace.New(time.Now())}
	f.checkpoint = r.checkpointing(o.req, func(e *api.Event) {
		f.meter.Note(e, time.Now())
		o.progress(e)
	})
	if o.ordinary {
		f.obstacle = errors.New("a final checkpoint has exceeded a time limit, so the guests have run beside an ordinary one")
	}
	return f
}

// limited runs work within the limits, unless nobody waits for it: guests that run can wait longer.
func (f *final) limited(ctx context.Context, work func(context.Context) error) error {
	if f.order.ordinary && f.order.then == thenMove {
		return work(ctx)
	}
	return f.meter.Limit(ctx, f.givesUp, work)
}

func (f *final) givesUp() error {
	if f.late != nil {
		return context.Cause(f.late.ousted)
	}
	letRun, err := f.order.watch()
	if !letRun {
		return err
	}
	if f.stay != nil && slices.ContainsFunc(f.infos, lacks(api.FeatureRunOn)) { // only an abort would wake all guests
		return errTimeOver
	}
	f.late = f.recede()
	f.resume()
	return err
}

// lateness is the state of a checkpoint that goes on after its time. Like an automatic one, it gives way.
type lateness struct {
	ousted context.Context // ends when it has to
	unlist func()
}

func (f *final) recede() *lateness {
	ousted, giveWay := context.WithCancelCause(context.Background())
	entry := pace.Entry{Meter: f.meter, Usual: f.estimate.Mean, Transient: f.req.GetTransient()}
	l := &lateness{ousted: ousted, unlist: f.flights.Add(f.order.req.GetCluster(), entry)}
	f.Term.Recede(f.order.req.GetCluster(), giveWay)
	return l
}

func (f *final) plan(ctx context.Context) error {
	if err := f.limited(ctx, f.checkpoint.plan); err != nil || f.first != nil {
		return err
	}
	for _, g := range f.spec.Guests {
		if g.Adopt != "" {
			return fault.New(fault.Invalid, "guest %s is adopted, so only its owner can end it", g.Name)
		}
	}
	if i := slices.IndexFunc(f.infos, lacks(api.FeatureFinal)); i >= 0 {
		f.obstacle = fmt.Errorf("the agent or QEMU of node %s is too old to keep guests paused", f.infos[i].GetName())
	}
	if f.obstacle != nil {
		ordinary, err := cutFor(&api.CheckpointRequest{Cut: f.req.Cut}, f.spec)
		f.options.Cut, f.options.LastChance = ordinary, f.order.then == thenWait
		return err
	}
	// The cut gets as long as a coloured one. The guests will be paused for longer anyway.
	f.options.PauseBudget += f.options.SkewBudget
	f.stay = f.Rounds.NewStay()
	return nil
}

// lacks returns a test for a node that is alive, and whose agent does not have a feature.
func lacks(feature string) func(*api.NodeInfo) bool {
	return func(n *api.NodeInfo) bool { return n.GetAlive() && !slices.Contains(n.GetFeatures(), feature) }
}

func (f *final) run(ctx context.Context) (result *api.Event, err error) {
	err = f.limited(ctx, func(ctx context.Context) (err error) {
		result, err = f.checkpoint.run(ctx)
		return err
	})
	if f.late != nil {
		f.late.unlist()
	}
	if err == nil && f.order.then == thenMove { // the guests wait for the restart
		return result, nil
	}
	defer f.resume()
	switch {
	case err != nil:
		return nil, fault.WithHint(err, "the checkpoint was not final: the guests go on")
	case f.first != nil:
		return result, f.recall(ctx, result.GetCheckpoint())
	}
	return result, f.stop(ctx, result.GetCheckpoint())
}

// paused returns nil if no guest has run since the cut.
func (f *final) paused() error {
	if f.stay == nil {
		return f.obstacle
	}
	return f.stay.Paused(f.Term.Context())
}

// resume lets the guests run, unless they have been ended.
func (f *final) resume() {
	if f.stay != nil {
		f.stay.Resume(f.Term.Context())
	}
}

// ended completes the report of the checkpoint when its guests have ended.
func (f *final) ended(taken *api.Checkpoint) {
	ran := f.obstacle
	if f.stay != nil {
		ran = f.stay.Ended(f.Term.Context())
	}
	taken.Stopped, taken.Final = true, ran == nil
	if ran != nil {
		taken.NotFinal = text.OneLine(ran)
	}
	if taken.GetLevel() == api.LevelTransient && f.spec != nil && f.spec.Has(outside.Hold) {
		taken.Warnings = append(taken.Warnings, "frames that were held until a stable checkpoint have been dropped")
	}
}

// recall finds out what has followed the checkpoint of a request that is repeated.
func (f *final) recall(ctx context.Context, taken *api.Checkpoint) error {
	c, err := f.Store.Cluster(ctx, taken.GetCluster())
	if err != nil {
		return err
	}
	stay, err := f.stayOf(ctx, c, taken.GetEpoch())
	if err != nil {
		return err
	}
	_, stopped := c.Completed.Find(operationID(store.Checkpoint, f.req.GetRequestId()))
	switch {
	case c.Since > taken.GetEpoch():
		taken.NotFinal = "the cluster has been started again since the first request"
	case stopped:
		f.stay = stay
		f.ended(taken)
	default:
		f.stay = stay // the guests may be waiting for the end of their lease
		taken.NotFinal = "the first request has ended before it could stop the cluster"
	}
	return nil
}

// stayOf returns the stay of an earlier round on the nodes that c names.
func (r *Runner) stayOf(ctx context.Context, c store.Cluster, epoch uint64) (*rounds.Stay, error) {
	infos, err := r.Store.NodesNamed(ctx, c.AssignedNodes())
	job := rounds.Job{Round: round.ID{Cluster: c.Name, Epoch: round.Epoch(epoch)}, Fence: r.Term.Fence().API()}
	for _, info := range infos {
		job.Members = append(job.Members, deploy.NodeOf(info))
	}
	if err == nil && len(infos) < len(c.AssignedNodes()) {
		err = fault.New(fault.Unavailable, "a node of cluster %s is no longer registered", c.Name)
	}
	return r.Rounds.StayOf(job), err
}

// WasFinal returns nil if the nodes that c names confirm that a checkpoint was final.
func (r *Runner) WasFinal(ctx context.Context, c store.Cluster, epoch uint64) error {
	if !c.Waits() && c.Since > epoch { // the nodes remember a final round beyond a restart
		return errors.New("the cluster has run since, and another command has rolled it back")
	}
	stay, err := r.stayOf(ctx, c, epoch)
	if err != nil {
		return err
	}
	return stay.Ended(ctx)
}
