package observe

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/operation"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/tier"
)

// scheduledTransient is the kind of the transient checkpoints that a schedule takes. They are too many for the history
// and the log.
const scheduledTransient = "transient-checkpoint"

// Transients is a Runner whose scheduled transient checkpoints have metrics and traces.
type Transients struct {
	*operation.Runner
	Observer *Observer
}

// TakeTransient observes that of the Runner.
func (t Transients) TakeTransient(ctx context.Context, cluster string) error {
	if t.Observer.work == nil && t.Observer.cfg.Tracer == nil {
		return t.Runner.TakeTransient(ctx, cluster)
	}
	op, begun := &api.Operation{Kind: scheduledTransient, Cluster: cluster, By: history.Automatic}, time.Now()
	ctx, end := t.Observer.Begin(ctx, op)
	err := t.Runner.TakeTransient(ctx, cluster)
	op.DurationUs = uint64(time.Since(begun).Microseconds())
	if errors.Is(err, operation.ErrDirect) || errors.Is(err, tier.ErrRebased) { // another round follows at once
		end(history.Result{}, fault.New(fault.Busy, "%s", err))
	} else {
		end(history.Result{}, err)
	}
	return err
}
