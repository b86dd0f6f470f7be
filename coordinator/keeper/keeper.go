// Package keeper takes the automatic checkpoints of all clusters during one term, and deletes
// old ones. Package schedule decides when.
//
// A goroutine for each cluster does one thing after the other. It decides again when the time
// has come, and whenever an operation on the cluster has ended.
package keeper

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/wait"
)

// Operations does what the keeper decides. Errors of class busy mean that the work has to wait
// for its turn.
type Operations interface {
	TakeAutomatic(ctx context.Context, cluster string) error
	Retain(ctx context.Context, cluster string) error
}

// Config holds what a Keeper needs. All fields are required.
type Config struct {
	Term       *term.Term
	Store      store.Store
	Operations Operations
	Clock      clockwork.Clock
	Logger     hclog.Logger
}

const (
	// turnRetry is the pause before work that has to wait for its turn is tried again.
	turnRetry = 10 * time.Second
	// betweenDeletions is the shortest pause between deletions of old checkpoints of a cluster.
	// Each of them lists the whole repository.
	betweenDeletions = time.Minute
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
	wakers map[string]chan struct{} // buffered 1; by cluster; guarded by mu
}

// New returns a Keeper, which does nothing before Begin.
func New(cfg Config) *Keeper {
	ctx, cancel := context.WithCancel(cfg.Term.Context())
	return &Keeper{Config: cfg, ctx: ctx, cancel: cancel, wakers: map[string]chan struct{}{}}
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
	k.Term.Go(func() {
		ctx := k.ctx
		_ = wait.Until(ctx, turnRetry, func() (bool, error) {
			all, err := k.Store.Clusters(ctx)
			if err != nil && ctx.Err() == nil {
				k.Logger.Error("no automatic checkpoints of clusters that cannot be listed; retrying", "error", err)
			}
			for _, c := range all {
				k.Look(c.Name)
			}
			return err == nil, nil
		}) // otherwise the next leader looks after the clusters
	})
}

// Look makes the keeper decide again about a cluster, which may be new.
func (k *Keeper) Look(cluster string) {
	k.mu.Lock()
	waker, known := k.wakers[cluster]
	if !known {
		if k.ctx.Err() != nil {
			k.mu.Unlock()
			return // the next leader looks after the cluster
		}
		waker = make(chan struct{}, 1)
		k.wakers[cluster] = waker
		k.work.Add(1)
	}
	select {
	case waker <- struct{}{}:
	default: // it will look anyway
	}
	k.mu.Unlock()
	if known {
		return
	}
	begins := k.Term.Go(func() {
		defer k.work.Done()
		(&watch{Keeper: k, cluster: cluster, waker: waker}).run(k.ctx)
	})
	if !begins {
		k.work.Done()
	}
}

// forget ends the watch of a cluster that does not exist. It returns false if the cluster may
// have been created again.
func (k *Keeper) forget(cluster string, waker <-chan struct{}) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	select {
	case <-waker:
		return false
	default:
		delete(k.wakers, cluster)
		return true
	}
}
