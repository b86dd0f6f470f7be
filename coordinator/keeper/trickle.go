package keeper

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/internal/duty"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

// Trickles stores memory ahead of checkpoints; see trickle.Config.
type Trickles interface {
	For(cluster string) func(context.Context) (next time.Time, err error)
}

// trickleDuty is the further duty for a cluster whose memory is stored ahead.
var trickleDuty = role{"trickle", turnRetry, duty.Lengthy, func(k *Keeper, cluster string) step {
	tend := k.Trickles.For(cluster)
	return func(ctx context.Context) (time.Time, error) {
		next, err := tend(ctx)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			if c, unread := k.Store.Cluster(ctx, cluster); unread == nil && k.finished(c) {
				return k.Clock.Now().Add(idle), nil // there is no memory to store
			}
		}
		return next, err
	}
}}

// tendTrickle begins that duty if there is something to store, or to free.
func (w *watch) tendTrickle(c store.Cluster, plan spec.Schedule) {
	if plan.Trickle != spec.Never || c.Trickle.Epoch != 0 {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.begin(w.cluster, trickleDuty, false)
	}
}
