package archive

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"fermata/coordinator/store"
	"fermata/imageio/prune"
)

// Retain deletes the checkpoints of a cluster that no rule keeps, and leaves their data to Sweep.
// It never deletes the newest intact checkpoint, nor those that spare keeps.
//
// Preconditions: nothing takes or reads checkpoints of the cluster.
func (a *Archive) Retain(ctx context.Context, c store.Cluster, keep prune.Retention) error {
	return a.prune(ctx, c.Name, keep, func(all []prune.Decision) { spare(c, all) })
}

// Discard deletes all checkpoints of a cluster, and leaves their data to Sweep.
//
// Preconditions: nothing takes or reads checkpoints of the cluster.
func (a *Archive) Discard(ctx context.Context, cluster string) error {
	return a.DiscardSome(ctx, cluster, func(uint64) bool { return true })
}

// DiscardSome is like Discard for the checkpoints that match, whether they are intact or not.
func (a *Archive) DiscardSome(ctx context.Context, cluster string, matches func(epoch uint64) bool) error {
	return a.prune(ctx, cluster, prune.Retention{}, func(all []prune.Decision) {
		for i, d := range all {
			all[i].Keep = !matches(d.Epoch)
		}
	})
}

// prune deletes checkpoints of a cluster. revise may change what the rules have decided.
func (a *Archive) prune(ctx context.Context, cluster string, keep prune.Retention, revise func([]prune.Decision)) error {
	if err := a.CheckOwner(ctx); err != nil {
		return err
	}
	opt := prune.Options{Retention: keep, Clusters: []string{cluster}, Spare: revise}
	report, err := prune.Expire(ctx, a.upkeep(ctx), opt)
	if report.Deleted > 0 {
		a.noteGarbage()
		a.log.Info("old checkpoints deleted", "cluster", cluster, "checkpoints", report.Deleted)
	}
	if err != nil {
		return fmt.Errorf("delete old checkpoints of cluster %s: %w", cluster, err)
	}
	return nil
}

// spare keeps checkpoints that may hold work which the running guests do not have: all that an
// earlier cluster of this name has left, and the newest intact one from before the latest start
// or restart. The guests may have been started afresh by mistake. It also keeps the newest intact
// one of those that lead to the present run, which a recovery may need after a rollback.
func spare(c store.Cluster, all []prune.Decision) {
	keepNewest := func(why string, is func(epoch uint64) bool) {
		for i, d := range slices.Backward(all) {
			if d.Epoch < c.Since && !d.Damaged && !d.Created.IsZero() && is(d.Epoch) {
				all[i].Keep, all[i].Why = true, cmp.Or(d.Why, why)
				return
			}
		}
	}
	keepNewest("newest before the latest start or restart", func(uint64) bool { return true })
	keepNewest("the cluster was restarted from it", c.Continues)
	for i, d := range all {
		switch {
		case d.Keep:
		case c.Inherited(d.Epoch, d.Created):
			all[i].Keep, all[i].Why = true, "of an earlier cluster"
		case c.Tier.Retains(d.Epoch):
			all[i].Keep, all[i].Why = true, "transient checkpoints build on it"
		}
	}
}
