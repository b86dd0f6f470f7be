package archive

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/record"
	"fermata/coordinator/rounds"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// OutcomeStore records the outcome of one round in the repository. It composes the manifest
// only once, so that a repeated commit has the same contents.
//
// Concurrency: one goroutine at a time.
type OutcomeStore struct {
	archive *Archive      // immutable
	id      round.ID      // immutable
	taken   record.Taken  // immutable; completed by the results of the round
	skew    time.Duration // immutable; maximum time between the first and the last cut; 0: bounded by the pause budget

	manifest *manifest.Manifest // nil until Commit has composed it
	commit   record.Commit
}

var _ rounds.OutcomeStore = (*OutcomeStore)(nil)

// Outcome returns the outcome store of a new round. taken holds what is known about the
// checkpoint before the round begins. skew bounds the time between the first and the last
// cut of a guest; 0: only the pause budget bounds it.
func (a *Archive) Outcome(id round.ID, taken record.Taken, skew time.Duration) *OutcomeStore {
	return &OutcomeStore{archive: a, id: id, taken: taken, skew: skew}
}

// Closing returns the outcome store of a round that must no longer be committed.
func (a *Archive) Closing(id round.ID) *OutcomeStore { return &OutcomeStore{archive: a, id: id} }

// Checkpoint returns the checkpoint that was committed.
func (o *OutcomeStore) Checkpoint() (*api.Checkpoint, error) {
	done, err := o.commit.Checkpoint(o.manifest, o.taken.Begun)
	return done, fault.Wrap(fault.Internal, err, "")
}

// Settle is Abort for callers that cannot wait long.
func (o *OutcomeStore) Settle(ctx context.Context, reason string) (round.Outcome, error) {
	ctx, cancel := o.archive.glance(ctx)
	defer cancel()
	return o.Abort(ctx, reason)
}

// Commit implements rounds.OutcomeStore.
func (o *OutcomeStore) Commit(ctx context.Context, e rounds.Evidence) (round.Outcome, error) {
	if o.manifest == nil {
		m, err := Compose(o.taken, e, o.skew)
		if err != nil {
			return round.OutcomeNone, fmt.Errorf("compose the manifest: %w", err)
		}
		if err := o.claimCarried(ctx); err != nil {
			return round.OutcomeNone, fmt.Errorf("claim packs: %w", err)
		}
		o.manifest = m
	}
	err := o.archive.storage(ctx).CommitChecking(ctx, o.manifest, unchecked(e.Images, o.taken.Carried))
	return o.noted(outcomeOf(round.Committed, err))
}

// Compose returns the manifest of a round. The other arguments are those of Archive.Outcome.
func Compose(t record.Taken, e rounds.Evidence, skew time.Duration) (*manifest.Manifest, error) {
	t.Images, t.Resumed = e.Images, e.Resumed
	m, err := record.Manifest(t)
	if err != nil {
		return nil, err
	}
	if apart := record.Skew(m); skew > 0 && apart > skew {
		return nil, fault.New(fault.Deadline,
			"the cuts of the guests are %s apart by their nodes' clocks, at most %s are allowed (skew_budget); a node was slow, or the clocks differ", apart, skew)
	}
	record.SetDurable(m, time.Since(t.Begun))
	return m, nil
}

// Abort implements rounds.OutcomeStore.
func (o *OutcomeStore) Abort(ctx context.Context, reason string) (round.Outcome, error) {
	err := o.archive.storage(ctx).Abort(ctx, o.id.Cluster, uint64(o.id.Epoch), reason)
	return o.noted(outcomeOf(round.Aborted, err))
}

// noted passes an outcome on. An abort, too, may be the first to hear of the commit.
func (o *OutcomeStore) noted(outcome round.Outcome, err error) (round.Outcome, error) {
	o.commit.Note(outcome)
	return outcome, err
}

// outcomeOf returns the outcome that the repository holds. err is what it answered when it was
// asked to record want.
func outcomeOf(want round.Outcome, err error) (round.Outcome, error) {
	var decided *repository.DecidedError
	switch {
	case err == nil:
		return want, nil
	case errors.Is(err, repository.ErrMaybeRecorded):
		return round.OutcomeNone, fmt.Errorf("%w: %w", rounds.ErrUnheard, err)
	case !errors.As(err, &decided):
		return round.OutcomeNone, err
	case decided.Outcome == repository.OutcomeAborted:
		return round.Aborted, nil
	case decided.Outcome == repository.OutcomeCommitted, decided.Outcome == repository.OutcomeDeleted:
		return round.Committed, nil // a deleted checkpoint was committed before
	}
	return round.OutcomeNone, err
}
