package nodeadmin

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// maxFailures bounds the checkpoints of a rescue that fail. A shutdown should not wait for a hopeless one.
const maxFailures = 4

// rescue chooses the checkpoints with which an evacuation tries to save one cluster.
type rescue struct {
	evacuation

	warned   bool
	failures int
	tiered   bool // the latest try has used the tiers
	ordinary bool // see operation.Parking
}

// try parks the cluster. It begins with the repository if that is fast enough, and after a failure takes turns with the
// tiers. The repository gets only half of the time that is left if the tiers can take over.
func (r *rescue) try(ctx context.Context, c store.Cluster) (*api.Checkpoint, error) {
	left, obstacle := time.Until(r.deadline), r.Operations.TierObstacle(ctx, c)
	order := operation.Parking{
		Cluster: c.Name, Node: r.node, Needed: r.needsNode, Deadline: r.deadline, Ordinary: r.ordinary,
	}
	if order.Transient = obstacle == nil && r.cost > left/2; r.failures > 0 {
		order.Transient = obstacle == nil && !r.tiered
	}
	switch {
	case order.Transient:
		r.warn(c, c.Tier.Cost, "even the tiers are too slow")
		r.say("the repository may be too slow for cluster %s, so the tiers take it", c.Name)
	case obstacle != nil:
		r.warn(c, r.cost, "no tier can take it: "+text.OneLine(obstacle))
	case r.failures == 0:
		order.Deadline = time.Now().Add(left / 2)
	}
	taken, err := r.Operations.Park(ctx, order, r.watching(c))
	if fault.ClassOf(err) != fault.Busy { // otherwise no round has begun
		r.tiered = order.Transient
	}
	if fault.ClassOf(err) == fault.Deadline && time.Now().Before(order.Deadline) { // the pause budget, for example
		r.ordinary = true
	}
	return taken, err
}

// evidence is how long a node must have stored before its speed counts.
const evidence = 2 * time.Second

// watching returns the progress of a try, which also warns if a node turns out to be too slow.
func (r *rescue) watching(c store.Cluster) operation.Progress {
	begun := map[string]time.Time{}
	return func(e *api.Event) {
		r.progress(e)
		done, total := e.GetDoneBytes(), e.GetTotalBytes()
		if e.GetStep() != string(round.StepPersist) || done >= total {
			return
		}
		if begun[e.GetNode()].IsZero() {
			begun[e.GetNode()] = time.Now()
		}
		if spent := time.Since(begun[e.GetNode()]); spent > evidence {
			rest := min(float64(spent)*float64(total-done)/float64(max(done, 1)), float64(maxWithin))
			r.warn(c, time.Duration(rest), "node "+e.GetNode()+" stores too slowly")
		}
	}
}

// warn says once that a checkpoint of some cost may come too late.
func (r *rescue) warn(c store.Cluster, cost time.Duration, cause string) {
	if left := time.Until(r.deadline); cost > left && !r.warned {
		r.warned = true
		r.say("%scluster %s may not be saved in time: that may take %s, and %s are left; %s", api.WorkAtRisk,
			c.Name, cost.Round(100*time.Millisecond), left.Round(100*time.Millisecond), cause)
	}
}

// goesOn reports whether a try that has failed is followed by another, and waits until that is due.
func (r *rescue) goesOn(ctx context.Context, err error) bool {
	switch class := fault.ClassOf(err); {
	case ctx.Err() != nil, errors.Is(err, store.ErrNotFound), class == fault.Invalid && !r.tiered:
		return false
	case class == fault.Busy:
		return true
	}
	if r.failures++; r.failures == maxFailures {
		return false
	}
	r.say("trying again: %s", text.OneLine(err))
	return wait.For(ctx, min(time.Duration(r.failures-1)*2*time.Second, time.Until(r.deadline)/10)) == nil
}
