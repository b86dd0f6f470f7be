package roundstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// settleEvery is the pause between attempts to settle the rounds that were set aside, while
// the repository does not accept their outcome.
const settleEvery = 5 * time.Second

// SettleInBackground records the outcomes of rounds that were set aside in the repository,
// until the term ends.
func (r *Records) SettleInBackground() {
	r.Term.Go(func() {
		ctx := r.Term.Context()
		var said string
		for ctx.Err() == nil {
			err := r.Settle(ctx, "")
			switch {
			case err == nil:
				said = ""
			case ctx.Err() == nil && err.Error() != said: // log each error once, not every five seconds
				said = err.Error()
				r.Logger.Warn("the repository has not recorded the outcome of a round, retrying", "error", err)
			}
			var retry <-chan time.Time
			if err != nil {
				retry = time.After(settleEvery)
			}
			select {
			case <-retry:
			case <-r.aside:
			case <-ctx.Done():
			}
		}
	})
}

// noteAside wakes the goroutine that settles rounds.
func (r *Records) noteAside() {
	select {
	case r.aside <- struct{}{}:
	default:
	}
}

// Settle settles the rounds of a cluster that were set aside, or those of all clusters if
// cluster is empty. On error some rounds remain.
func (r *Records) Settle(ctx context.Context, cluster string) error {
	ops, err := r.Store.Unsettled(ctx)
	if err != nil {
		return fmt.Errorf("list rounds that are not settled: %w", err)
	}
	var errs []error
	for _, op := range ops {
		if cluster == "" || op.Cluster == cluster {
			errs = append(errs, r.settleRound(ctx, op))
		}
	}
	return errors.Join(errs...)
}

// settleRound records the abort of a round in the repository. If the outcome was unknown,
// the answer of the repository decides it, and settleRound reports it to the nodes. A node
// that misses the report frees its resources at its next round.
func (r *Records) settleRound(ctx context.Context, op store.Operation) error {
	var rec round.Record
	if err := json.Unmarshal(op.Phase, &rec); err != nil {
		return fault.Wrap(fault.Corrupt, err, "record of round %s@%d", op.Cluster, op.Epoch)
	}
	outcome, err := r.Archive.Closing(rec.Round).Settle(ctx, rec.Reason)
	if err != nil {
		return fmt.Errorf("round %s: %w", rec.Round, err)
	}
	switch {
	case rec.Outcome == round.OutcomeNone:
		r.Logger.Info("the outcome of a round is now known", "cluster", op.Cluster, "epoch", op.Epoch, "outcome", outcome)
		r.tellOutcome(ctx, rec, outcome)
	case rec.Outcome != outcome:
		// This is possible only if the store was restored to an earlier state.
		r.Logger.Error("a round that was aborted has a checkpoint", "cluster", op.Cluster, "epoch", op.Epoch)
	}
	return r.Term.Surely(ctx, func(ctx context.Context) error { return r.Store.Settle(ctx, r.Term.Fence(), op.Cluster, op.Epoch) })
}

// tellOutcome reports the outcome of a round to its nodes, once.
func (r *Records) tellOutcome(ctx context.Context, rec round.Record, outcome round.Outcome) {
	members, err := r.Members(ctx, rec)
	if err != nil {
		r.Logger.Warn("cannot report the outcome of a round to its nodes", "cluster", rec.Round.Cluster, "epoch", uint64(rec.Round.Epoch), "error", err)
		return
	}
	r.Rounds.Tell(ctx, rounds.Job{Round: rec.Round, Fence: r.Term.Fence().API(), Members: members}, outcome)
}

// SettleBefore settles earlier rounds of a cluster before another operation begins.
func (r *Records) SettleBefore(ctx context.Context, cluster string) error {
	err := r.Settle(ctx, cluster)
	if err == nil {
		return nil
	}
	class := fault.ClassOf(err)
	if class == fault.Internal {
		class = fault.Unavailable // the repository's; nothing was done
	}
	return fault.Wrap(class, err, "the repository cannot store a checkpoint at the moment: it has not recorded the outcome of an earlier one")
}
