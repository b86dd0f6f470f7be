package archive

import (
	"context"
	"fmt"
	"slices"

	"fermata/coordinator/store"
	"fermata/imageio/prune"
)

// Retain deletes the checkpoints of a cluster that no rule keeps, and frees the data that only
// they needed. It never deletes the newest intact checkpoint, nor those that spare keeps.
//
// Preconditions: nothing reads or writes packs.
func (a *Archive) Retain(ctx context.Context, c store.Cluster, keep prune.Retention) error {
	return a.prune(ctx, c.Name, keep, func(all []prune.Decision) { spare(c, all) })
}

// Discard deletes all checkpoints of a cluster, and frees their data.
//
// Preconditions: nothing reads or writes packs.
func (a *Archive) Discard(ctx context.Context, cluster string) error {
	return a.prune(ctx, cluster, prune.Retention{}, func(all []prune.Decision) {
		for i := range all {
			all[i].Keep = false
		}
	})
}

// prune deletes checkpoints of a cluster. revise may change what the rules have decided.
func (a *Archive) prune(ctx context.Context, cluster string, keep prune.Retention, revise func([]prune.Decision)) error {
	if err := a.CheckOwner(ctx); err != nil {
		return err
	}
	plan, err := prune.NewPlan(ctx, a.storage(ctx), prune.Options{Retention: keep, Clusters: []string{cluster}, Spare: revise})
	if err != nil {
		return fmt.Errorf("delete old checkpoints of cluster %s: %w", cluster, err)
	}
	if !slices.ContainsFunc(plan.Checkpoints, func(d prune.Decision) bool { return !d.Keep }) {
		return nil
	}
	report, err := plan.Execute(ctx)
	if err != nil {
		return fmt.Errorf("delete old checkpoints of cluster %s: %w", cluster, err)
	}
	a.keepReserve(ctx)
	a.log.Info("old checkpoints deleted", "cluster", cluster, "checkpoints", report.Deleted, "freed-bytes", report.FreedBytes)
	return nil
}

// spare keeps checkpoints that may hold work which the running guests do not have: all that an
// earlier cluster of this name has left, and the newest intact one from before the latest start
// or restart. The guests may have been started afresh by mistake.
func spare(c store.Cluster, all []prune.Decision) {
	found := false // the newest intact one from before the latest start or restart
	for i := range slices.Backward(all) {
		d := &all[i]
		former := !found && d.Epoch < c.Since && !d.Damaged && !d.Created.IsZero()
		found = found || former
		switch {
		case d.Keep:
		case former:
			d.Keep, d.Why = true, "newest before the latest start or restart"
		case d.Created.Before(c.Created):
			d.Keep, d.Why = true, "of an earlier cluster"
		}
	}
}
