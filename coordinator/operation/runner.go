// Package operation changes clusters: it starts, stops, checkpoints and restarts them.
//
// An operation first makes a plan, which changes nothing. It then stores what it is about
// to do, and only after that does it call the nodes. When a leader is lost, its successor
// therefore finds every unfinished operation in the store and completes it.
//
// A request's ID is stored with its effect: in the manifest, or in the transaction that ends the operation.
// So a repeated rollback never loses work twice. The history would not do, because a dying leader may lose
// its last entries.
package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/archive"
	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/internal/claim"
	"fermata/coordinator/internal/copying"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/internal/pace"
	"fermata/coordinator/inventory"
	"fermata/coordinator/rounds"
	"fermata/coordinator/roundstore"
	"fermata/coordinator/site"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// recoverRetry is the pause before a failed recovery is retried. The usual cause is the
// repository or etcd, and an operator has to repair it.
const recoverRetry = 5 * time.Second

// Progress receives progress events. It never blocks.
type Progress func(*api.Event)

// quiet discards progress events.
func quiet(*api.Event) {}

// Config holds what operations need. All fields but FenceCommand are required.
type Config struct {
	Term         *term.Term
	Store        store.Store
	Nodes        *inventory.Registry
	Deployer     *deploy.Deployer
	Rounds       *rounds.Driver
	Archive      *archive.Archive
	Status       *status.Reader
	History      *history.History
	FenceCommand site.Command    // cuts off the node whose name it gets; without arguments: there is none
	LeaseTTL     time.Duration   // how long a node counts as alive after it last registered
	Clock        clockwork.Clock // dates checkpoints for the schedule
	Logger       hclog.Logger

	// Tiers serves transient checkpoints. Without it, no cluster may have any.
	Tiers *tiers.Tiers

	// Admit may refuse the next checkpoint of a job's cluster. It is optional.
	Admit func(ctx context.Context, cluster string) error
}

// Runner runs the operations of one term.
//
// Concurrency: its exported methods may be called by several goroutines.
type Runner struct {
	Config // immutable

	records *roundstore.Records // immutable
	leader  *incarnate.Leader   // immutable
	flights pace.Board          // the automatic checkpoints in progress
	copies  copying.Rounds
}

// New returns the runner for a term. Call Adopt before any other method.
func New(cfg Config) *Runner {
	records := roundstore.New(roundstore.Config{Term: cfg.Term, Store: cfg.Store, Rounds: cfg.Rounds, Archive: cfg.Archive, Logger: cfg.Logger})
	return &Runner{Config: cfg, records: records, leader: &incarnate.Leader{
		Term: cfg.Term, Store: cfg.Store, Nodes: cfg.Nodes, Deployer: cfg.Deployer, Archive: cfg.Archive,
		History: cfg.History, FenceCommand: cfg.FenceCommand, LeaseTTL: cfg.LeaseTTL, Clock: cfg.Clock, Logger: cfg.Logger,
	}}
}

// operation is one operation on one cluster, which the caller has claimed for it. An
// operation made from an operator's request is planned and run. One made from the record
// that another leader left is recovered.
type operation interface {
	// plan checks the request against the current state and decides what to do. It does not
	// change the cluster.
	plan(ctx context.Context) error
	// run executes the plan and returns the result. Before it first calls a node, it stores
	// what a successor needs.
	run(ctx context.Context) (*api.Event, error)
	// recover completes or undoes the operation. After an error it is called again.
	recover(ctx context.Context) error
}

// claim claims a cluster for an operation until end is called.
func (r *Runner) claim(ctx context.Context, kind store.Kind, cluster string, w term.Work) (end func(), err error) {
	endUse := func() {}
	if kind == store.Checkpoint || kind == store.Restart { // these read or write packs
		use := term.Work{Text: fmt.Sprintf("%s of cluster %s", w.Text, cluster), GiveWay: w.GiveWay}
		use.Cluster, use.Round = cluster, kind == store.Checkpoint
		if endUse, err = r.Term.UsePacks(ctx, use); err != nil {
			return nil, err
		}
	}
	release, err := claim.Cluster(ctx, r.Term, cluster, w)
	if err != nil {
		endUse()
		return nil, err
	}
	return func() {
		release()
		endUse()
	}, nil
}

// task describes an operation to the history and to other work.
type task struct {
	kind  store.Kind
	about *api.Operation
	work  term.Work
	needs life.Precondition // nil: the operation rests on no earlier look at the cluster
}

// commanded returns the task for an operator's request. id is empty unless the request can be repeated.
func commanded(kind store.Kind, cluster, id string) task {
	about := &api.Operation{Id: id, Kind: string(kind), Cluster: cluster}
	return task{kind: kind, about: about, work: term.Work{ID: id, Text: string(kind)}}
}

// provided returns the task with a precondition.
func (t task) provided(p life.Precondition) task {
	t.needs = p
	return t
}

// do plans and runs an operation for an operator.
func (r *Runner) do(ctx context.Context, kind store.Kind, cluster, id string, o operation) (*api.Event, error) {
	return r.perform(ctx, commanded(kind, cluster, id), o)
}

// perform claims the cluster for an operation, checks its precondition, and plans and runs it. If the operation fails
// and the store still holds its record, perform has it recovered, so that it does not block the cluster until another
// coordinator leads.
func (r *Runner) perform(ctx context.Context, t task, o operation) (result *api.Event, err error) {
	kind, about := t.kind, t.about
	cluster, ran, end := about.GetCluster(), false, func() {}
	err = r.History.Run(ctx, about, func(ctx context.Context) (history.Result, error) {
		release, err := r.claim(ctx, kind, cluster, t.work)
		if err != nil {
			return history.Result{}, err
		}
		end = release
		if err = r.check(ctx, cluster, t.needs); err != nil {
			return history.Result{}, err
		}
		if err = o.plan(ctx); err == nil {
			ran = true
			result, err = o.run(ctx)
		}
		if kind == store.Checkpoint {
			err = cutShort(ctx, err)
		}
		if err == nil && r.Tiers != nil && (kind == store.Start || kind == store.Restart) {
			_ = r.Tiers.Announce(ctx, cluster) // otherwise the keeper does
		}
		return summary(result), err
	})
	if err != nil && ran {
		if left, runs, lookErr := r.lookUp(r.Term.Context(), cluster); runs || lookErr != nil {
			if !runs {
				left = store.Operation{ID: about.GetId(), Kind: kind, Cluster: cluster, By: about.GetBy(), Started: time.Now()}
			}
			r.recoverInBackground(left, end)
			return nil, fault.WithHint(err, "the leading coordinator may still complete the command; see fermata cluster show "+cluster)
		}
	}
	end()
	return result, err
}

// check returns an error if a precondition no longer holds, or if the job that has called has lost the cluster.
func (r *Runner) check(ctx context.Context, cluster string, needs life.Precondition) error {
	held, isJob := ctx.Value(provisoKey{}).(func(store.Job) error)
	if needs == nil && !isJob {
		return nil
	}
	c, err := r.Store.Outline(ctx, cluster)
	if err == nil && isJob {
		err = held(c.Job)
	}
	if err == nil && needs != nil {
		err = needs(c)
	}
	return err
}

// begin stores that the operation of ctx runs; see term.Term.Begin.
func (r *Runner) begin(ctx context.Context, op store.Operation, change func(*store.Cluster) error) (id string, err error) {
	asker := history.Current(ctx)
	op.ID, op.By = asker.ID, asker.By
	return r.Term.Begin(ctx, op, change)
}

// registered returns the nodes for an operation that has begun. It waits for the store, as the end of the operation will.
func (r *Runner) registered(ctx context.Context) (nodes []*api.NodeInfo, err error) {
	err = r.Term.Surely(ctx, func(ctx context.Context) (err error) {
		nodes, err = r.Store.Nodes(ctx)
		return err
	})
	return nodes, err
}

// Adopt takes over the operations that an earlier leader left unfinished. It claims their
// clusters before it returns, so that no other operation begins on them, and recovers them
// in the background.
func (r *Runner) Adopt(ctx context.Context) error {
	var ops []store.Operation
	err := r.Term.Surely(ctx, func(ctx context.Context) (err error) {
		ops, err = r.Store.Operations(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("list operations: %w", err)
	}
	if err := r.leader.Holds().Adopt(ctx); err != nil {
		return fmt.Errorf("list clusters: %w", err)
	}
	for _, op := range ops {
		work := term.Work{ID: op.ID, Text: "recovery of a " + string(op.Kind)}
		if op.Kind == store.Checkpoint {
			work.GiveWay = func(error) {} // the recovery only ends the round, so operators' work can wait for it
		}
		end, err := r.claim(ctx, op.Kind, op.Cluster, work)
		if err != nil {
			return err // a defect: the store holds only one operation per cluster
		}
		r.recoverInBackground(op, end)
	}
	r.records.SettleInBackground()
	return nil
}

// recoverInBackground retries the recovery of a cluster's operation until it succeeds or the
// term ends. It then calls end, which gives up the caller's claim on the cluster. It returns when the
// history lists the operation as running.
func (r *Runner) recoverInBackground(op store.Operation, end func()) {
	kind, _, _ := strings.Cut(op.ID, "-")
	about := &api.Operation{Id: op.ID, Kind: kind, Cluster: op.Cluster, By: op.By, BegunUnixNs: op.Started.UnixNano()}
	listed := make(chan struct{})
	recovers := r.Term.Go(func() {
		defer end()
		// If the term ends first, the successor recovers the operation.
		_ = r.History.Run(r.Term.Context(), about, func(context.Context) (history.Result, error) {
			close(listed)
			ctx := r.Term.Context() // it cannot be cancelled
			if err := wait.Until(ctx, recoverRetry, func() (bool, error) { return r.tryRecovery(ctx, op.Cluster), nil }); err != nil {
				return history.Result{}, err
			}
			return r.outcome(ctx, op)
		})
	})
	if !recovers {
		end()
		return
	}
	<-listed
}

// tryRecovery tries once to recover the operation of a cluster, and reports whether that has succeeded.
func (r *Runner) tryRecovery(ctx context.Context, cluster string) bool {
	begun := time.Now()
	err := r.recoverStored(ctx, cluster)
	if err == nil {
		r.Logger.Info("operation recovered", "cluster", cluster, "elapsed", time.Since(begun))
	} else if ctx.Err() == nil {
		r.Logger.Error("cannot recover operation, retrying", "cluster", cluster, "error", err)
	}
	return err == nil
}

func (r *Runner) recoverStored(ctx context.Context, cluster string) error {
	rec, runs, err := r.lookUp(ctx, cluster)
	if err != nil || !runs {
		return err
	}
	r.Logger.Warn("recovering an operation that was left unfinished", "cluster", cluster, "operation", rec.ID, "epoch", rec.Epoch)
	o, err := r.revive(rec)
	if err != nil {
		r.Logger.Error("cannot continue operation, ending its guests", "cluster", cluster, "operation", rec.ID, "error", err)
		return r.endInterrupted(ctx, rec, ", and its record cannot be read")
	}
	return o.recover(ctx)
}

// revive returns the operation that a record describes.
func (r *Runner) revive(rec store.Operation) (operation, error) {
	switch rec.Kind {
	case store.Start:
		return r.reviveStart(rec)
	case store.Restart:
		if incarnate.IsBranch(rec) {
			return r.reviveBranch(rec)
		}
		return r.reviveRestart(rec)
	case store.Checkpoint:
		return &checkpoint{Runner: r, stored: rec}, nil
	default:
		return &stop{Runner: r, stored: rec}, nil
	}
}

// carryOn completes a start or restart that another leader left unfinished. If its guests do not all exist, carryOn
// plans and runs it again.
func (r *Runner) carryOn(ctx context.Context, up *incarnate.Raise, o operation) error {
	if done, err := up.CarryOn(ctx); done || err != nil {
		return err
	}
	err := o.plan(ctx)
	if err == nil {
		_, err = o.run(ctx)
	}
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if _, runs, lookErr := r.lookUp(ctx, up.Into); runs || lookErr != nil {
		return errors.Join(err, lookErr)
	}
	// The cluster's record says how the cluster was left.
	r.Logger.Error("operation that was begun again has failed", "cluster", up.Into, "error", err)
	return nil
}

// failed cleans up after an error of a call with context ctx. It returns nil for nil.
func failed(ctx context.Context, up *incarnate.Raise, err error) error {
	if err == nil {
		return nil
	}
	return up.Fail(asked(ctx, err))
}

// lookUp returns the operation on a cluster from the store. runs is false if there is none.
func (r *Runner) lookUp(ctx context.Context, cluster string) (op store.Operation, runs bool, err error) {
	ops, err := r.Store.Operations(ctx)
	if err != nil {
		return op, false, fmt.Errorf("list operations: %w", err)
	}
	i := slices.IndexFunc(ops, func(op store.Operation) bool { return op.Cluster == cluster })
	if i < 0 {
		return op, false, nil
	}
	return ops[i], true, nil
}

// asked replaces the error of an operation that the caller cancelled. The errors of the
// nodes are then only a consequence.
func asked(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	cause := context.Cause(ctx)
	if errors.Is(cause, term.ErrDeposed) {
		return fault.Wrap(fault.Unknown, cause, "")
	}
	return fault.Wrap(fault.Aborted, cause, "cancelled")
}

// cutShort keeps an operator's cancellation from looking like a failure of the store or the repository.
func cutShort(ctx context.Context, err error) error {
	if fault.ClassOf(err) == fault.Unavailable && fault.ClassOf(context.Cause(ctx)) == fault.Aborted {
		return asked(ctx, err)
	}
	return err
}

// result returns the final event of an operation whose result is the cluster.
func (r *Runner) result(ctx context.Context, cluster string) (*api.Event, error) {
	c, err := r.Status.Cluster(context.WithoutCancel(ctx), cluster)
	if err != nil {
		return nil, err
	}
	return &api.Event{Result: &api.Event_Cluster{Cluster: c}}, nil
}
