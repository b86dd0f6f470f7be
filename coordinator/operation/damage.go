package operation

import (
	"context"
	"fmt"
	"strings"

	"fermata/coordinator/history"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// skip notes that a checkpoint is damaged, and reports whether another one may be tried.
func (r *restart) skip(ctx context.Context, epoch uint64, err error) bool {
	if fault.ClassOf(err) != fault.Corrupt {
		return false
	}
	r.suspects = append(r.suspects, epoch)
	r.History.Record(&api.HistoryEntry{Kind: history.Damage, Cluster: r.cluster, Text: record.ID(r.cluster, epoch) + ": " + text.OneLine(err)})
	if r.from != 0 || ctx.Err() != nil {
		return false
	}
	id := record.ID(r.cluster, epoch)
	r.skipped = append(r.skipped, fmt.Sprintf("%s: %s", id, text.OneLine(err)))
	r.Logger.Warn("checkpoint is damaged, trying the one before it", "cluster", r.cluster, "epoch", epoch, "error", err)
	r.p(&api.Event{Step: string(store.Restart), Text: fmt.Sprintf("%s is damaged, trying the one before it: %s", id, text.OneLine(err))})
	r.damage = err
	return true
}

// withSkipped adds the checkpoints that were skipped to an error.
func (r *restart) withSkipped(err error) error {
	if len(r.skipped) == 0 {
		return err
	}
	return fmt.Errorf("%w (damaged and skipped: %s)", err, strings.Join(r.skipped, "; "))
}

// recordDamage verifies the checkpoints that the restart has found damaged, so that lists,
// retention and later checkpoints know of the damage. A verification reads every byte, so it
// comes last, when no guest has to wait for it.
func (r *restart) recordDamage(ctx context.Context) {
	for _, epoch := range r.suspects {
		if err := r.Archive.ConfirmDamage(ctx, r.cluster, epoch, r.p.verified); err != nil {
			id := record.ID(r.cluster, epoch)
			r.warn(stepVerify, fmt.Sprintf("the damage of %s may not be recorded; run fermata checkpoints verify %s before you prune the repository", id, id), err)
		}
	}
}
