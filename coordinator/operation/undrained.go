package operation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// This file saves the work that is only in the tiers from the commands that would end it.

const (
	// drainPatience is how long a command that may give up that work waits for its drain.
	drainPatience = 20 * time.Second
	// stallPatience is how long other commands wait for a drain that does not advance.
	stallPatience = 2 * time.Minute
)

// drainLast drains the newest checkpoint of a cluster that does not run. The caller must not have claimed the cluster.
//
// On error: tiers.ErrUntried or tiers.ErrSlow if no drain has failed.
func (r *Runner) drainLast(ctx context.Context, cluster string, impatient bool, p Progress) error {
	c, err := r.Store.Outline(ctx, cluster)
	if err != nil && !errors.Is(err, store.ErrNotFound) { // the command reports that itself
		return tiers.Untried(err)
	}
	if len(c.Tier.All()) == 0 || c.Job.Void {
		return nil
	}
	if state := life.Of(c); state.Up() || state.Changing() {
		return nil
	}
	all := c.Tier.All()
	newest := all[len(all)-1].Epoch
	id := record.ID(cluster, newest)
	p(&api.Event{Step: string(store.Start), Text: "waiting for the drain of " + id})
	ctx, stop := r.Tiers.UntilStall(ctx, cluster, stallPatience)
	defer stop()
	patience := time.Duration(math.MaxInt64)
	if impatient {
		patience = drainPatience
	}
	if deadline, ok := ctx.Deadline(); ok { // the caller is to learn what it has waited for
		patience = min(patience, time.Until(deadline)*3/4)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fault.New(fault.Unavailable, "%w", tiers.ErrSlow))
	defer cancel()
	for left := len(all); ; left = len(c.Tier.All()) { // one that is damaged or abandoned makes way for the next
		_, err = r.Tiers.Drain(ctx, cluster, history.Automatic, p)
		var unread error
		if c, unread = r.Store.Outline(ctx, cluster); err != nil && unread != nil {
			err = tiers.Untried(unread) // another one may be left
		}
		if n := len(c.Tier.All()); err == nil || unread != nil || n == 0 || n >= left {
			break
		}
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("%s: %w", id, context.Cause(ctx))
	case err != nil && !errors.Is(err, tiers.ErrNothing):
		return err
	}
	if c.Tier.Lost.Epoch == newest {
		return fault.New(fault.Corrupt, "%s is damaged or gone", id)
	}
	return nil
}

// leaveTiers takes a claimed cluster out of the tiers before its deletion. It drops checkpoints only with force, and
// returns their IDs. undrained is the result of drainLast.
func (r *Runner) leaveTiers(ctx context.Context, cluster string, force bool, undrained error) (ids []string, _ error) {
	c, err := r.Store.Cluster(ctx, cluster)
	if err != nil || len(c.Tier.Partners)+len(c.Tier.Dropped) == 0 {
		return nil, err
	}
	for _, k := range c.Tier.All() {
		ids = append(ids, record.ID(cluster, k.Epoch))
	}
	if lost := fault.ClassOf(undrained) == fault.Corrupt; (len(ids) > 0 || lost) && !force && !c.Job.Void {
		undrained = cmp.Or(undrained, fault.New(fault.Busy, "the cluster has run again"))
		return nil, fault.WithHint(fmt.Errorf("its newest transient checkpoint is not in the repository: %w", undrained),
			"remove the cause and try again, or give that work up with fermata cluster delete --force "+cluster)
	}
	return ids, r.Tiers.Discard(ctx, c, "its cluster was deleted")
}
