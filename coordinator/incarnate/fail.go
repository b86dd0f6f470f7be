package incarnate

import (
	"errors"
	"slices"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/term"
	"fermata/protocol/fault"
)

// Uncertain reports whether the failed action may have been done after all, or may
// succeed on other nodes.
func Uncertain(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Unknown, fault.Unavailable:
		return true
	default:
		return false
	}
}

// isPassing reports whether the same action may succeed a little later.
func isPassing(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Invalid, fault.NotFound, fault.Exists, fault.Mismatch, fault.Corrupt, fault.Denied:
		return false
	default:
		return true
	}
}

// Discard ends the guests that a failed attempt has created, so that another plan can be tried.
func (r *Raise) Discard(plan Plan) error {
	if r.phase != Touched {
		return nil
	}
	return r.Deployer.Destroy(r.Term.Context(), r.incarnation, plan.nodes())
}

// Fail cleans up after cause, which must not be nil, and ends the operation. Before the phase Touched, it restores
// the record of the cluster. Otherwise it ends all guests, so that no part of the cluster keeps running. It returns
// the error for the caller.
func (r *Raise) Fail(cause error) error {
	if r.phase == Planning {
		return cause
	}
	if r.Seen == nil { // a successor failed before it took the inventory
		if isPassing(cause) {
			return cause // keep the operation, which is tried again
		}
		if err := r.Look(r.Term.Context(), nil); err != nil {
			return errors.Join(cause, err)
		}
	}
	// Guests that cannot be ended still need the hold, and so does a successor that releases them.
	defer r.letGo()
	switch {
	case r.Term.Context().Err() != nil: // a successor finds the record of the operation and cleans up
		return fault.Wrap(fault.Unknown, errors.Join(term.ErrDeposed, cause), "")
	case !r.Irrevocable():
		r.Logger.Warn("operation failed before it changed any guest", "cluster", r.Into, "operation", r.op, "reason", cause)
		return errors.Join(cause, r.Term.End(r.Into, r.op, life.Change(life.UndoRaise(*r.before))))
	default:
		return r.tearDown(cause)
	}
}

// tearDown ends the cluster's guests, and records the resulting state of the cluster. It continues while the
// term lasts, even if the caller has gone.
func (r *Raise) tearDown(cause error) error {
	r.Logger.Warn("start or restart failed, ending its guests", "cluster", r.Into, "epoch", r.Epoch(), "reason", cause)
	asked := inventory.Places(r.mayHaveGuests())
	failures := r.Deployer.DestroyEach(r.Term.Context(), r.incarnation, asked)
	destroyErr := errors.Join(failures...)
	end := life.FailRaise{Cause: cause, Unended: destroyErr, Ran: !r.unreleased}
	for i, node := range asked {
		if failures[i] == nil {
			end.Confirmed = append(end.Confirmed, node.Name)
		}
	}
	err := r.Term.End(r.Into, r.op, life.Change(end))
	if destroyErr != nil || err != nil {
		// The class stays that of the cause.
		return fault.Wrap(fault.ClassOf(cause), errors.Join(cause, destroyErr, err), "")
	}
	return cause
}

// mayHaveGuests returns the nodes on which tearDown ends guests. For a job, these are only the nodes that it has
// used, because a site has many jobs.
func (r *Raise) mayHaveGuests() []*inventory.Node {
	c, err := r.Store.Cluster(r.Term.Context(), r.Into)
	if err != nil || c.Job.ID == "" {
		return r.Seen.Usable()
	}
	return slices.DeleteFunc(r.Seen.Usable(), func(v *inventory.Node) bool {
		return len(c.GuestsOn(v.Info.GetName())) == 0 && len(inventory.Nodes{v}.Guests(r.Into)) == 0
	})
}
