package life

import (
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// Event is something that changes the state of a cluster.
//
// An event that ends an operation is never refused, because the store would keep that operation for ever. The store
// applies it once, in the transaction that removes the operation.
type Event interface {
	apply(c *store.Cluster) error
}

// Apply returns the record after an event. It does not change c.
//
// On error: the event does not fit the record. That is ErrChanged, unless the event says otherwise.
func Apply(c store.Cluster, e Event) (store.Cluster, error) {
	next := c.Clone()
	if err := e.apply(&next); err != nil {
		return c, err
	}
	return next, nil
}

// Change returns Apply as a change function for the store.
func Change(e Event) func(*store.Cluster) error {
	return func(c *store.Cluster) (err error) {
		*c, err = Apply(*c, e)
		return err
	}
}

// New completes the first record of a cluster, which is Stopped. job is the attempt that creates it, or zero.
func New(c store.Cluster, job store.Job) store.Cluster {
	c.State, c.Job = stopped, job
	return c
}

// Unreadable says that the specification of a cluster cannot be read, so that nobody can checkpoint or recover it.
// It only changes what is shown, and is never stored.
type Unreadable struct{ Cause error }

func (e Unreadable) apply(c *store.Cluster) error {
	if c.ShouldRun() { // records of earlier versions say so only by their state
		c.Desired = running
	}
	c.State, c.Reason, c.Waiting = broken, e.Cause.Error(), store.Waiting{}
	return nil
}

// BeginRaise names a new incarnation, also for a further attempt of the same start or restart.
type BeginRaise struct {
	Next store.Successor
	Ran  bool // guests of the attempt before this one may have been released
	At   time.Time
}

func (e BeginRaise) apply(c *store.Cluster) error {
	if e.Ran {
		c.NoteUnended(doubtful(*c))
	}
	c.Replace(e.Next, e.At)
	return nil
}

// doubtful returns the nodes on which guests of a waiting cluster may run once its present ones have been released.
func doubtful(c store.Cluster) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Waiting.Unended, c.AssignedNodes()))))
}

// UndoRaise ends a raise that has touched no guest. It holds what BeginRaise has replaced.
type UndoRaise struct {
	State       api.ClusterState
	Reason      string
	Assignments map[string]string
	Since       uint64
	Fencing     fencing.Policy
	Lineage     store.Lineage
	Reliability store.Reliability
}

// Undoing returns the event that restores a record after BeginRaise.
func Undoing(c store.Cluster) UndoRaise {
	return UndoRaise{
		State: c.State, Reason: c.Reason, Assignments: c.Assignments, Since: c.Since,
		Fencing: c.Fencing, Lineage: c.Lineage, Reliability: c.Reliability,
	}
}

func (e UndoRaise) apply(c *store.Cluster) error {
	c.State, c.Reason, c.Assignments, c.Since = e.State, e.Reason, e.Assignments, e.Since
	c.Fencing, c.Lineage, c.Reliability = e.Fencing, e.Lineage, e.Reliability
	return nil
}

// FinishRaise ends a raise whose guests run. That also ends a wait and a failure.
type FinishRaise struct {
	Operation string
	Automatic bool // otherwise the count of automatic restarts begins anew
	FallsBack bool // see tier.Ledger.Recovered
	At        time.Time
}

func (e FinishRaise) apply(c *store.Cluster) error {
	if c.Raised(e.Automatic, e.At); e.FallsBack {
		c.Tier.Ledger = c.Tier.Recovered()
	}
	c.Completed = c.Completed.With(store.Completion{ID: e.Operation, Checkpoint: c.Lineage.Origin})
	return store.Settle(running, "")(c)
}

// FailRaise ends a raise that has touched guests, after the attempt to end them all.
type FailRaise struct {
	Cause     error
	Unended   error    // why guests may remain; nil: all nodes that were asked have confirmed
	Confirmed []string // the nodes that have
	Ran       bool     // guests of its last attempt may have been released
}

func (e FailRaise) apply(c *store.Cluster) error {
	unended := c.Waiting.Unended
	if e.Ran { // guests that have never run reach nobody
		unended = doubtful(*c)
	}
	c.NoteUnended(slices.DeleteFunc(unended, func(node string) bool { return slices.Contains(e.Confirmed, node) }))
	if e.Unended != nil {
		return store.Settle(broken, fmt.Sprintf("%s; ending the guests also failed: %s", e.Cause, e.Unended))(c)
	}
	return store.Settle(stopped, e.Cause.Error())(c)
}

// BeginStop gives up the present incarnation, and any wait or recovery.
type BeginStop struct {
	Waits store.Waiting // with which the cluster is to go on; zero: it is to stay stopped
	At    time.Time
}

func (e BeginStop) apply(c *store.Cluster) error {
	if e.Waits.Checkpoint != 0 && (!Of(*c).Up() || e.Waits.Checkpoint < c.Since) {
		return changed(*c) // it would go on with work that is not its newest
	}
	c.State, c.Reason = stopping, ""
	c.Desired, c.Recovery = stopped, store.Recovery{}
	if c.Waiting = e.Waits; c.Waits() { // its checkpoint may have only one copy soon
		c.Tier.Urgent = len(c.Tier.Kept) > 0
	}
	c.EndIncarnation(e.At)
	return nil
}

// FinishStop ends a stop, or an operation that could not be continued.
type FinishStop struct {
	Operation string // of a request that may be repeated; empty: none
	Reason    string
	Failed    bool     // guests may remain
	Unended   []string // the nodes that have not confirmed the end of theirs
}

func (e FinishStop) apply(c *store.Cluster) error {
	if c.NoteUnended(e.Unended); e.Failed {
		return store.Settle(broken, e.Reason)(c)
	}
	if e.Operation != "" {
		c.Completed = c.Completed.With(store.Completion{ID: e.Operation})
	}
	return store.Settle(stopped, e.Reason)(c)
}

// ConfirmEnd says that nodes have ended the old guests of a waiting cluster, except for those in Unended. A node that
// has confirmed may be switched off by the next time.
type ConfirmEnd struct{ Unended []string }

func (e ConfirmEnd) apply(c *store.Cluster) error {
	c.NoteUnended(e.Unended)
	return nil
}

// KeepWaiting says why a cluster that waits with a checkpoint has not been restarted.
type KeepWaiting struct {
	Checkpoint uint64
	Reason     string
}

func (e KeepWaiting) apply(c *store.Cluster) error {
	if Of(*c) != Waiting || c.Waiting.Checkpoint != e.Checkpoint {
		return changed(*c)
	}
	c.Waiting.Reason = store.ClipReason(e.Reason)
	return nil
}

// GiveUpWaiting makes a failure of a wait whose checkpoint is of no use. The recovery policy then decides whether the
// cluster goes back to an older one.
type GiveUpWaiting KeepWaiting

func (e GiveUpWaiting) apply(c *store.Cluster) error {
	if err := KeepWaiting(e).apply(c); err != nil {
		return err
	}
	c.Desired, c.Reason, c.Waiting = running, c.Waiting.Reason, store.Waiting{}
	return nil
}

// NoteRecovery stores what package recovery has decided about the record Seen.
type NoteRecovery struct {
	Seen    store.Cluster
	Decided store.Recovery
}

func (e NoteRecovery) apply(c *store.Cluster) error {
	repeated := c.Recovery.Equal(e.Decided)
	if c.Since != e.Seen.Since || c.State != e.Seen.State || c.ShouldRun() != e.Seen.ShouldRun() ||
		!c.Recovery.Equal(e.Seen.Recovery) && !repeated {
		return changed(*c)
	}
	if c.Recovery.Phase == store.Healthy && e.Decided.Phase != store.Healthy {
		c.Reliability.Failures++
	}
	c.Recovery = e.Decided
	return nil
}

// ChangeRecoveryPolicy makes the leader decide anew about a failure, also about one that it has given up.
type ChangeRecoveryPolicy struct{}

func (ChangeRecoveryPolicy) apply(c *store.Cluster) error {
	if c.Recovery.Attempts = 0; c.Recovery.Phase != store.Healthy {
		c.Recovery.Phase = store.Ignored
	}
	return nil
}
