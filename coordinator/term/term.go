// Package term represents the time during which one coordinator leads.
//
// Every change is made in a term and carries its fence, so that the store and the agents
// refuse the changes of a deposed leader. A term also admits work: one operation per
// cluster at a time, and no deletion of its checkpoints while they are in use.
//
// A command aborts an automatic checkpoint in its way. A script must not fail or wait because of something
// that nobody asked for.
package term

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"fermata/coordinator/internal/duty"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// storeRetry is the pause before a write with an unknown outcome is repeated.
const storeRetry = 200 * time.Millisecond

// ErrDeposed is the cause for which work ends when this coordinator loses its leadership.
var ErrDeposed = fault.New(fault.Unavailable, "this coordinator no longer leads")

// Term is the leadership of one coordinator.
//
// Concurrency: safe for use by several goroutines.
type Term struct {
	*admission

	Duties *duty.Roster // all periodic work of the term; immutable

	store store.Store // immutable
	fence store.Fence // immutable

	// ctx ends with the leadership. It is stored here because all operations of the term
	// share it, whichever call began them.
	ctx context.Context

	work sync.WaitGroup // calls, recoveries and maintenance of this term

	mu   sync.Mutex
	over bool // no new work is admitted; guarded by mu
}

// New begins a term that lasts until ctx ends.
func New(ctx context.Context, s store.Store, f store.Fence) *Term {
	return &Term{admission: newAdmission(), Duties: &duty.Roster{}, store: s, fence: f, ctx: ctx}
}

// Context returns a context that ends with the leadership, with ErrDeposed as its cause.
func (t *Term) Context() context.Context { return t.ctx }

// Fence returns the fence of this term, with which it may write.
func (t *Term) Fence() store.Fence { return t.fence }

// Enter admits one piece of work to the term. The caller calls leave when the work has
// ended. On error the term is over.
func (t *Term) Enter() (leave func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.over {
		return nil, ErrDeposed
	}
	t.work.Add(1)
	return t.work.Done, nil
}

// Go runs work on a new goroutine, unless the term has been closed, and reports whether it
// does. work must return soon after the term's context ends.
func (t *Term) Go(work func()) bool {
	leave, err := t.Enter()
	if err != nil {
		return false
	}
	go func() {
		defer leave()
		work()
	}()
	return true
}

// Close admits no more work and waits for the current work to end. The term's context must
// have ended before.
func (t *Term) Close() {
	t.mu.Lock()
	t.over = true
	t.mu.Unlock()
	t.work.Wait()
}

// Surely repeats a write until its outcome is known. All writes may be repeated.
func (t *Term) Surely(ctx context.Context, write func(context.Context) error) error {
	var err error
	ended := wait.Until(ctx, storeRetry, func() (bool, error) {
		err = write(ctx)
		class := fault.ClassOf(err)
		return class != fault.Unknown && class != fault.Unavailable, nil
	})
	if ended != nil {
		return errors.Join(ended, err)
	}
	return err
}

// Begin records that an operation runs, and returns its ID, which it generates if op has none.
// The phase of op, which may be nil, is what a successor needs to continue the operation.
// change, which may be nil, is applied to the cluster's record in the same transaction.
func (t *Term) Begin(ctx context.Context, op store.Operation, change func(*store.Cluster) error) (id string, err error) {
	if ctx.Err() != nil {
		return "", fmt.Errorf("begin %s: %w", op.Kind, context.Cause(ctx))
	}
	if op.ID == "" {
		op.ID = fmt.Sprintf("%s-%s", op.Kind, rand.Text())
	}
	op.Started = time.Now()
	// A caller that goes away must not leave an operation in the store that nobody ends.
	err = t.Surely(t.ctx, func(ctx context.Context) error { return t.store.BeginOperation(ctx, t.fence, op, change) })
	if err != nil {
		return "", fmt.Errorf("begin %s: %w", op.Kind, err)
	}
	return op.ID, nil
}

// End removes an operation and changes the cluster's record in the same transaction. It
// keeps trying while the term lasts, even if the caller has gone.
func (t *Term) End(cluster, id string, change func(*store.Cluster) error) error {
	t.Ending(cluster)
	err := t.Surely(t.ctx, func(ctx context.Context) error {
		return t.store.EndOperation(ctx, t.fence, cluster, id, change)
	})
	if err != nil {
		return fmt.Errorf("record the end of operation %s: %w", id, err)
	}
	return nil
}
