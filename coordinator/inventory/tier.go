package inventory

import (
	"context"
	"errors"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// addTierKeeps tells a node which parts in its tier are still needed. So a node that has missed the end of a cluster
// frees its memory, too. The lease does not depend on it.
func (r *Registry) addTierKeeps(ctx context.Context, info *api.NodeInfo, reply *api.RegisterReply) {
	for name, newest := range info.GetTier().GetNewest() {
		c, err := r.cfg.Store.PooledOutline(ctx, name)
		if err == nil || errors.Is(err, store.ErrNotFound) {
			reply.TierKeeps = append(reply.TierKeeps, api.TierKeepOf(name, c.TierKeep(newest)))
		}
	}
}
