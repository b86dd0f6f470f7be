package life

import (
	"errors"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// ErrChanged says that a cluster is no longer the one about which something was decided. It comes with the class busy.
var ErrChanged = errors.New("has changed meanwhile")

func changed(c store.Cluster) error {
	return fault.New(fault.Busy, "cluster %s %w", c.Name, ErrChanged)
}

// Precondition returns an error unless a decision is still right for the present record, of which an outline is enough.
// The leader decides before it claims a cluster, and an operator, a job or a drain may come in between.
type Precondition func(now store.Cluster) error

// ticket is all that a decision rests on.
type ticket struct {
	state     State
	since     uint64
	waitsWith uint64
	phase     store.RecoveryPhase
	job       string
	attempt   uint64
	jobRuns   bool
}

func ticketOf(c store.Cluster) ticket {
	return ticket{Of(c), c.Since, c.Waiting.Checkpoint, c.Recovery.Phase, c.Job.ID, c.Job.Attempt, c.Job.Runs()}
}

// Unchanged holds for as long as a cluster has the state, incarnation, wait, failure and attempt of the record seen.
func Unchanged(seen store.Cluster) Precondition {
	was := ticketOf(seen)
	return func(now store.Cluster) error {
		if ticketOf(now) != was {
			return changed(now)
		}
		return nil
	}
}

// Present holds for as long as nobody has stopped or replaced the incarnation that began in an epoch, whether it has
// failed or not.
func Present(epoch uint64) Precondition {
	return func(now store.Cluster) error {
		if now.Since != epoch || !now.ShouldRun() {
			return changed(now)
		}
		return nil
	}
}

// HeldBy returns a check that an attempt has its cluster, and so may command it. The class of its error is denied.
func HeldBy(attempt *api.Job) func(holder store.Job) error {
	return func(holder store.Job) error {
		if !holder.Runs() || !holder.Is(attempt) {
			return fault.New(fault.Denied, "this attempt of %s does not have that cluster", attempt.Text())
		}
		return nil
	}
}
