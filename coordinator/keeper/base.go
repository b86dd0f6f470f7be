package keeper

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/internal/duty"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
)

// baseEvery is for how long transient checkpoints may go on building on damage that a command has recorded. Each look
// lists one directory of the repository.
const baseEvery = 5 * time.Second

// baseDuty is the further duty for a cluster that has something in the tiers. The watch begins it.
var baseDuty = role{"bases of transient checkpoints", turnRetry, duty.Brief,
	func(k *Keeper, cluster string) func(context.Context) (time.Time, error) {
		bases := &tiers.BaseWatch{Tiers: k.Tiers}
		return func(ctx context.Context) (next time.Time, err error) {
			c, err := k.Store.Outline(ctx, cluster)
			if err != nil && !errors.Is(err, store.ErrNotFound) {
				return next, err
			}
			c.Name = cluster // one that was deleted may have left marks
			if err = bases.Look(ctx, c); err == nil && len(c.Tier.Partners) == 0 {
				err = duty.ErrDone
			}
			return k.Clock.Now().Add(baseEvery), err
		}
	}}
