package term

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"fermata/protocol/fault"
)

// Work describes work that asks for admission.
type Work struct {
	ID   string // of the request; empty: it cannot be repeated
	Text string // describes the work to callers that it blocks, e.g. "checkpoint"
	// Cluster is the cluster whose checkpoints UsePacks or BeginDeletion is about; empty: all clusters.
	Cluster string
	// Round says that the work of UsePacks is a round, which may rely on any pack; see Rounds.
	Round bool
	// Quiet says that the end of the work is no reason to look at its cluster again; see OnRelease.
	Quiet bool
	// GiveWay ends automatic work, with the reason, because an operator's work needs its place.
	// It is nil for the work of an operator, which never gives way.
	GiveWay context.CancelCauseFunc
}

// givingWay bounds how long an operator's work waits for automatic work to end. An aborted
// checkpoint ends within a few seconds, unless a node or the repository does not answer.
const givingWay = 30 * time.Second

// lastSteps bounds how long an operator's work waits for an operation that is ending. That usually has only its entry
// in the history left to write.
const lastSteps = 2 * time.Second

// admission admits one operation per cluster at a time. It also keeps the deletion of a cluster's
// checkpoints apart from the work that takes or reads them.
//
// Automatic work gives way to that of an operator. Otherwise work is refused while other
// work is in its way.
//
// Concurrency: safe for use by several goroutines.
type admission struct {
	now func() time.Time // immutable

	mu        sync.Mutex
	running   map[string]*admitted // by cluster; guarded by mu
	users     map[*admitted]bool   // current users of packs; guarded by mu
	deletions map[*admitted]bool   // at most one per cluster; guarded by mu
	released  func(cluster string) // called when an operation has ended; guarded by mu
}

// admitted is work in progress.
type admitted struct {
	Work
	begun  time.Time
	ended  chan struct{} // closed when the work ends
	ending atomic.Bool   // see Ending
}

func newAdmission() *admission {
	return &admission{
		now: time.Now, running: map[string]*admitted{}, users: map[*admitted]bool{}, deletions: map[*admitted]bool{},
		released: func(string) {},
	}
}

// OnRelease makes the term call f whenever an operation on a cluster has ended. f must not
// block.
func (a *admission) OnRelease(f func(cluster string)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.released = f
}

// Claim claims the cluster until end is called. If an operation with the same id holds the
// cluster, both serve the same request, which was repeated, and Claim waits for it to end.
// An empty id never matches. On error (Busy) another operation holds the cluster, and the
// message names it.
func (a *admission) Claim(ctx context.Context, cluster string, w Work) (end func(), err error) {
	mine, err := a.admit(ctx, w, func(mine *admitted) (other *admitted) {
		if other = a.running[cluster]; other == nil {
			a.running[cluster] = mine
		}
		return other
	}, func(other *admitted) error {
		return fault.New(fault.Busy, "%s of cluster %s: %s has been in progress for %s",
			w.Text, cluster, other.Text, a.now().Sub(other.begun).Round(time.Millisecond))
	})
	if err != nil {
		return nil, err
	}
	return sync.OnceFunc(func() {
		a.mu.Lock()
		delete(a.running, cluster)
		released := a.released
		a.mu.Unlock()
		close(mine.ended)
		if !w.Quiet {
			released(cluster)
		}
	}), nil
}

// Ending says that the operation on a cluster is about to remove its record. From then on, an operator may see the
// cluster as free, so the next command waits for the claim.
func (a *admission) Ending(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if holder := a.running[cluster]; holder != nil {
		holder.ending.Store(true)
	}
}

// Recede says that the operation on a cluster gives way from now on, like automatic work. Its holder calls it.
func (a *admission) Recede(cluster string, giveWay context.CancelCauseFunc) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if holder := a.running[cluster]; holder != nil {
		receded := &admitted{Work: holder.Work, begun: holder.begun, ended: holder.ended} // others read holder unlocked
		receded.GiveWay = giveWay
		a.running[cluster] = receded
	}
}

// Claimed describes the operation that holds a cluster, or returns an empty string.
func (a *admission) Claimed(cluster string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if holder := a.running[cluster]; holder != nil {
		return holder.Text
	}
	return ""
}

// Blocked reports whether an operation holds a cluster that would not give way to an operator's.
func (a *admission) Blocked(cluster string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	holder := a.running[cluster]
	return holder != nil && holder.GiveWay == nil
}

// Await waits until the operation with this ID has ended, if it holds the cluster. An empty ID never matches.
func (a *admission) Await(ctx context.Context, cluster, id string) error {
	a.mu.Lock()
	holder := a.running[cluster]
	a.mu.Unlock()
	if holder == nil || id == "" || holder.ID != id {
		return nil
	}
	select {
	case <-holder.ended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// UsePacks prevents deletions of the checkpoints of w.Cluster until end is called. On error (Busy) a deletion is in
// progress.
func (a *admission) UsePacks(ctx context.Context, w Work) (end func(), err error) {
	mine, err := a.admit(ctx, w, func(mine *admitted) *admitted {
		if other := w.meets(a.deletions); other != nil {
			return other
		}
		a.users[mine] = true
		return nil
	}, func(other *admitted) error { return fault.New(fault.Busy, "%s: %s is in progress", w.Text, other.Text) })
	if err != nil {
		return nil, err
	}
	return a.leaver(a.users, mine), nil
}

// BeginDeletion prevents all use of the checkpoints of w.Cluster until end is called. On error (Busy) they
// are in use, and the message says by what.
func (a *admission) BeginDeletion(ctx context.Context, w Work) (end func(), err error) {
	mine, err := a.admit(ctx, w, func(mine *admitted) *admitted {
		if other := w.meets(a.deletions); other != nil {
			return other
		}
		if other := w.meets(a.users); other != nil {
			return other
		}
		a.deletions[mine] = true
		return nil
	}, func(other *admitted) error { return fault.New(fault.Busy, "%s: %s is in progress", w.Text, other.Text) })
	if err != nil {
		return nil, err
	}
	return a.leaver(a.deletions, mine), nil
}

// admit calls take, under the lock, until it returns no work that is in the way. It returns the
// error that busy makes if that work does not give way.
func (a *admission) admit(ctx context.Context, w Work, take func(mine *admitted) (other *admitted), busy func(other *admitted) error) (*admitted, error) {
	mine := &admitted{Work: w, begun: a.now(), ended: make(chan struct{})}
	for {
		a.mu.Lock()
		other := take(mine)
		a.mu.Unlock()
		if other == nil {
			return mine, nil
		}
		if err := w.await(ctx, other, busy); err != nil {
			return nil, err
		}
	}
}

// await waits until other has ended, if it serves the same request, gives way or is ending.
func (w Work) await(ctx context.Context, other *admitted, busy func(other *admitted) error) error {
	var patience time.Duration // 0: no limit
	switch {
	case w.ID != "" && w.ID == other.ID:
	case w.GiveWay == nil && other.GiveWay != nil:
		other.GiveWay(fault.New(fault.Busy, "%s gave way to an operator's command: %s", other.Text, w.Text))
		patience = givingWay
	case w.GiveWay == nil && other.ending.Load():
		patience = lastSteps
	default:
		return busy(other)
	}
	if patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, patience, errPatience)
		defer cancel()
	}
	select {
	case <-other.ended:
		return nil
	case <-ctx.Done():
		if context.Cause(ctx) == errPatience {
			return busy(other)
		}
		return context.Cause(ctx)
	}
}

// errPatience is the cause with which the wait for other work ends.
var errPatience = fault.New(fault.Busy, "other work does not end")

func (a *admission) leaver(set map[*admitted]bool, mine *admitted) func() {
	return sync.OnceFunc(func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(set, mine)
		close(mine.ended)
	})
}

// meets returns some work of the set for the same cluster, an operator's if there is any, or nil.
func (w Work) meets(set map[*admitted]bool) (found *admitted) {
	for other := range set {
		if w.Cluster != "" && other.Cluster != "" && w.Cluster != other.Cluster {
			continue
		}
		if found = other; other.GiveWay == nil {
			break
		}
	}
	return found
}

// Rounds returns a function that waits until the rounds have ended that are in flight now, or nil if there are
// none. It does not wait for rounds that begin later.
func (a *admission) Rounds() (await func(context.Context) error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var rounds []*admitted
	for user := range a.users {
		if user.Round {
			rounds = append(rounds, user)
		}
	}
	if len(rounds) == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		for _, r := range rounds {
			select {
			case <-r.ended:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return nil
	}
}
