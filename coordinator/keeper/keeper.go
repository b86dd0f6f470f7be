// Package keeper does the work of one term that needs no command. It takes automatic checkpoints and
// deletes old ones, recovers clusters that have failed, and verifies the repository. The packages schedule
// and recovery decide when.
//
// Each cluster has a goroutine for its checkpoints and one for its recovery; that of a batch job has a
// third. They decide again when the time has come, and whenever an operation on the cluster has ended or its
// nodes report a change.
package keeper

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/coordinator/tiers"
	"fermata/protocol/wait"
)

// Operations does what the keeper decides. Errors of class busy mean that the work has to wait
// for its turn.
type Operations interface {
	TakeAutomatic(ctx context.Context, cluster string) error
	Retain(ctx context.Context, cluster string) error
	Recover(ctx context.Context, failed store.Cluster) error
	HasRoom(ctx context.Context, waiting store.Cluster) error
	Continue(ctx context.Context, waiting store.Cluster) error
}

// Jobs looks after the clusters of batch jobs.
type Jobs interface {
	// Tend does one thing that is due, and returns when to call it again.
	Tend(ctx context.Context, cluster string) (next time.Time, err error)
}

// Config holds what a Keeper needs. All fields but Tiers are required.
type Config struct {
	Term       *term.Term
	Store      store.Store
	Operations Operations
	Jobs       Jobs
	Transients Transients
	Drains     Drains
	Trickles   Trickles
	Nodes      *inventory.Registry
	History    *history.History
	Clock      clockwork.Clock
	Logger     hclog.Logger

	Tiers *tiers.Tiers // without it, nobody looks after the bases and drops of transient checkpoints
}

const (
	// turnRetry is the pause before work that has to wait for its turn is tried again.
	turnRetry = 10 * time.Second
	// idle is the pause between looks at a cluster for which nothing is due. A change wakes its
	// goroutine earlier.
	idle = time.Hour
)

// Keeper looks after the clusters of one term.
//
// Concurrency: its exported methods may be called by several goroutines.
type Keeper struct {
	Config // immutable

	// ctx ends with the term or with Close. It is stored here because all work of the keeper shares
	// it, whichever call began it.
	ctx    context.Context
	cancel context.CancelFunc // immutable

	work   sync.WaitGroup // Add is called with mu locked, and not after Close has begun
	mu     sync.Mutex
	wakers map[post]chan struct{} // buffered 1; guarded by mu

	interests map[string]interest // by cluster; guarded by mu
}

// role is one kind of duty for a cluster.
type role struct {
	name     string
	retry    time.Duration // pause after an error
	patience time.Duration // see duty.Duty
	// begin returns a function that does one thing that is due, and returns when to call it again. One
	// goroutine uses it.
	begin func(k *Keeper, cluster string) step
}

type step = func(context.Context) (next time.Time, err error)

const (
	checkpointDuty = "checkpoints"
	recoveryDuty   = "recovery"
)

var duties = []role{
	{checkpointDuty, turnRetry, duty.Lengthy, func(k *Keeper, cluster string) step {
		return (&watch{Keeper: k, cluster: cluster}).do
	}},
	{recoveryDuty, time.Second, duty.Lengthy, func(k *Keeper, cluster string) step {
		return (&supervisor{Keeper: k, cluster: cluster}).look
	}},
}

// jobDuty is the further duty for the cluster of a batch job.
var jobDuty = role{"job", time.Second, duty.Lengthy, func(k *Keeper, cluster string) step {
	return func(ctx context.Context) (time.Time, error) { return k.Jobs.Tend(ctx, cluster) }
}}

// post identifies the goroutine with one duty for one cluster.
type post struct{ cluster, duty string }

// New returns a Keeper, which does nothing before Begin.
func New(cfg Config) *Keeper {
	ctx, cancel := context.WithCancel(cfg.Term.Context())
	return &Keeper{
		Config: cfg, ctx: ctx, cancel: cancel, wakers: map[post]chan struct{}{},
		interests: map[string]interest{},
	}
}

// Close ends all work of the keeper and waits until that has ended. If the term lasts long enough,
// the end of a checkpoint in progress is still recorded.
func (k *Keeper) Close() {
	k.mu.Lock()
	k.cancel()
	k.mu.Unlock()
	k.work.Wait()
}

// Begin looks after all clusters until the term ends or Close is called.
func (k *Keeper) Begin() {
	k.Term.OnRelease(k.Look)
	k.Nodes.OnChange(k.Look)
	k.Nodes.OnNodeChange(k.lookAtNode)
	k.Term.Go(func() {
		ctx := k.ctx
		_ = wait.Until(ctx, turnRetry, func() (bool, error) {
			all, err := k.Store.Clusters(ctx)
			if err != nil && ctx.Err() == nil {
				k.Logger.Error("no automatic checkpoints or recovery of clusters that cannot be listed; retrying", "error", err)
			}
			for _, c := range all {
				k.Look(c.Name)
			}
			return err == nil, nil
		}) // otherwise the next leader looks after the clusters
	})
}

// Look makes the keeper decide again about a cluster, which may be new, or about all if cluster is empty.
func (k *Keeper) Look(cluster string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if cluster == "" {
		for _, waker := range k.wakers {
			wake(waker)
		}
		return
	}
	all := duties
	if store.IsJobCluster(cluster) {
		all = append(slices.Clone(duties), jobDuty)
	}
	for _, d := range all {
		k.begin(cluster, d, true)
	}
	wake(k.wakers[post{cluster, transientDuty.name}])
	wake(k.wakers[post{cluster, trickleDuty.name}])
}

// begin begins a duty for a cluster. If that has begun already, it may wake it.
//
// Preconditions: mu is held.
func (k *Keeper) begin(cluster string, d role, wakes bool) {
	at := post{cluster, d.name}
	if waker, known := k.wakers[at]; known {
		if wakes {
			wake(waker)
		}
		return
	}
	waker := make(chan struct{}, 1)
	if k.spawn(func() { k.serve(d, at, waker) }) { // otherwise the next leader looks after the cluster
		k.wakers[at] = waker
	}
}

// wakeUp wakes the goroutine at a post, if there is one.
func (k *Keeper) wakeUp(at post) {
	k.mu.Lock()
	defer k.mu.Unlock()
	wake(k.wakers[at])
}

func wake(waker chan<- struct{}) {
	select {
	case waker <- struct{}{}:
	default: // it will look anyway
	}
}

// spawn runs work on a new goroutine, unless the keeper has been closed, and reports whether it does.
//
// Preconditions: mu is held.
func (k *Keeper) spawn(work func()) bool {
	if k.ctx.Err() != nil {
		return false
	}
	leave, err := k.Term.Enter()
	if err != nil {
		return false
	}
	k.work.Go(func() {
		defer leave()
		work()
	})
	return true
}

// serve does a duty until it is done, its cluster has been deleted, or the keeper is closed.
func (k *Keeper) serve(d role, at post, waker chan struct{}) {
	look := d.begin(k, at.cluster)
	do := func(ctx context.Context) (time.Time, error) {
		next, err := look(ctx)
		switch {
		case err == nil, duty.IsLasting(err):
			return next, err
		case !errors.Is(err, duty.ErrDone) && !errors.Is(err, store.ErrNotFound):
			return time.Time{}, err // it is tried again after d.retry, whatever is due later
		case k.forget(at, waker):
			return next, duty.ErrDone
		}
		return k.Clock.Now(), nil
	}
	k.Term.Duties.Serve(k.ctx, duty.Duty{
		Name: d.name, Do: do, Retry: d.retry, Wake: waker, Clock: k.Clock, Log: k.Logger.With("cluster", at.cluster),
		Patience: d.patience,
	})
}

// serveSite begins a duty that concerns no single cluster.
func (k *Keeper) serveSite(d duty.Duty) {
	d.Log = k.Logger
	k.mu.Lock()
	defer k.mu.Unlock()
	k.spawn(func() { k.Term.Duties.Serve(k.ctx, d) })
}

// forget ends a duty for a cluster that does not exist. It returns false if the cluster may
// have been created again.
func (k *Keeper) forget(at post, waker <-chan struct{}) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	select {
	case <-waker:
		return false
	default:
		delete(k.wakers, at)
		if at.duty == recoveryDuty {
			delete(k.interests, at.cluster)
		}
		return true
	}
}

// update changes the record of a cluster.
func (k *Keeper) update(ctx context.Context, cluster string, change func(*store.Cluster) error) error {
	return k.Term.Surely(ctx, func(ctx context.Context) error { return k.Store.UpdateCluster(ctx, k.Term.Fence(), cluster, change) })
}
