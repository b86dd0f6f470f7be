package operation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/record"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// This file saves the work that is only in the tiers from the commands that would end it.

// drainPatience is how long a command that may give up that work waits for its drain.
const drainPatience = 20 * time.Second

// drainLast drains the newest checkpoint of a cluster that does not run. The caller must not have claimed the cluster.
func (r *Runner) drainLast(ctx context.Context, cluster string, impatient bool, p Progress) error {
	c, err := r.Store.Outline(ctx, cluster)
	if err != nil || len(c.Tier.All()) == 0 || c.Job.Void {
		return nil // the command meets the error again
	}
	if c.State != api.ClusterState_CLUSTER_STATE_STOPPED && c.State != api.ClusterState_CLUSTER_STATE_BROKEN {
		return nil
	}
	if impatient {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, drainPatience,
			fault.New(fault.Deadline, "the drain has not ended within %s", drainPatience))
		defer cancel()
	}
	if _, err = r.Tiers.Drain(ctx, cluster, history.Automatic, p); errors.Is(err, tiers.ErrNothing) {
		return nil
	}
	return err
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
