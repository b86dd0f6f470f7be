package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/round"
)

// Operations returns the operations that are recorded in the store.
type Operations func(context.Context) ([]store.Operation, error)

// Needed reports whether guests with lazy disks still need the hold of an epoch.
type Needed func(ctx context.Context, cluster string, epoch uint64) bool

// Delete deletes a checkpoint and frees the data that only it needed. It returns the number
// of freed bytes.
//
// Preconditions: no round is in flight.
func (a *Archive) Delete(ctx context.Context, cluster string, epoch uint64, driven Operations, needed Needed) (freed uint64, err error) {
	return a.DeleteBeside(ctx, cluster, epoch, func() func(context.Context) error { return nil }, driven, needed)
}

// DeleteBeside is like Delete, beside the rounds of other clusters. If any are in flight, it does not wait for
// them, and leaves the data to the next Sweep.
func (a *Archive) DeleteBeside(ctx context.Context, cluster string, epoch uint64, rounds prune.Rounds,
	driven Operations, needed Needed,
) (freed uint64, err error) {
	if err := a.CheckOwner(ctx); err != nil {
		return 0, err
	}
	freed, err = prune.Bury(ctx, a.storage(ctx), cluster, epoch)
	if err != nil {
		return 0, err
	}
	if rounds() != nil {
		a.noteGarbage()
		a.log.Info("checkpoint deleted; its space is freed after the rounds in flight", "cluster", cluster, "epoch", epoch)
		return freed, nil
	}
	more, err := a.sweepAbandoned(ctx, rounds, driven, needed)
	if err != nil {
		return 0, fmt.Errorf("checkpoint %s was deleted, but not all of its space could be freed: %w", record.ID(cluster, epoch), err)
	}
	a.keepReserve(ctx)
	a.log.Info("checkpoint deleted", "cluster", cluster, "epoch", epoch, "freed-bytes", freed+more)
	return freed + more, nil
}

// GiveUp aborts a round unless it has an outcome, and has the next Sweep free the packs that only it needs.
func (a *Archive) GiveUp(ctx context.Context, id round.ID, reason string) error {
	_, err := a.Closing(id).Settle(ctx, reason)
	if err == nil {
		a.noteGarbage()
	}
	return err
}

// keepReserve creates the reserve of the repository if it is missing or was used.
func (a *Archive) keepReserve(ctx context.Context) {
	if err := a.storage(ctx).KeepReserve(ctx); err != nil {
		a.log.Warn("cannot keep the reserve of the repository; if the file system fills up, restarts may not be able to protect their checkpoints", "repository", a.dir, "error", err)
	}
}

// sweepAbandoned frees the packs of rounds that no coordinator will ever finish, because
// the store that recorded them was lost. A round is recorded in the store before its first
// pack is written. Asking the store after the repository therefore cannot miss a round that
// is still being driven.
func (a *Archive) sweepAbandoned(ctx context.Context, rounds prune.Rounds, driven Operations, needed Needed) (freed uint64, err error) {
	report, err := prune.SweepBeside(ctx, a.upkeep(ctx), rounds)
	if err != nil {
		return 0, err
	}
	freed = report.FreedBytes
	ops, err := driven(ctx)
	if err != nil {
		return freed, err
	}
	abandoned := 0
	for _, r := range report.InFlight {
		if r.Copied {
			continue
		}
		// A restart that tries again does so in a later epoch than its record names.
		if slices.ContainsFunc(ops, func(op store.Operation) bool { return op.Cluster == r.Cluster && op.Epoch <= r.Epoch }) {
			continue
		}
		if needed(ctx, r.Cluster, r.Epoch) {
			continue
		}
		err := a.storage(ctx).Abort(ctx, r.Cluster, r.Epoch, "abandoned: no coordinator knows of the round any more")
		if err != nil && !errors.Is(err, repository.ErrOutcomeDecided) {
			return freed, err
		}
		a.log.Warn("abandoned round aborted", "cluster", r.Cluster, "epoch", r.Epoch)
		abandoned++
	}
	if abandoned == 0 {
		return freed, nil
	}
	report, err = prune.SweepBeside(ctx, a.upkeep(ctx), rounds)
	return freed + report.FreedBytes, err
}
