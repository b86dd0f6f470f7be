package keeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Drains moves transient checkpoints to the repository; see tiers.Tiers.
type Drains interface {
	Drain(ctx context.Context, cluster, by string, progress func(*api.Event)) (*api.Checkpoint, error)
	Empty(ctx context.Context, cluster string) error
}

// The pause after a drain that has failed doubles from firstDrainRetry to lastDrainRetry. The tiers fill up meanwhile.
const (
	firstDrainRetry = time.Second
	lastDrainRetry  = time.Minute
)

// tendTiers begins the transient checkpoints of a cluster, and drains one if that cannot wait for the schedule. It
// returns when to look again, or zero if the schedule decides.
func (w *watch) tendTiers(
	ctx context.Context, c store.Cluster, plan spec.Schedule, finished bool, now time.Time,
) (time.Time, error) {
	if plan.Transient != spec.Never {
		w.mu.Lock()
		w.begin(w.cluster, transientDuty, false)
		w.mu.Unlock()
	}
	if w.Tiers != nil && len(c.Tier.Partners) > 0 {
		w.mu.Lock()
		w.begin(w.cluster, baseDuty, true)
		w.mu.Unlock()
	}
	if w.Tiers != nil && len(c.Tier.Dropped) > 0 {
		return now, w.Tiers.Announce(ctx, w.cluster)
	}
	leaves := len(c.Tier.Partners) > 0 && c.AtRest() && w.Term.Claimed(w.cluster) == ""
	// The nodes of a cluster that has finished may soon be switched off. A job decides itself what it needs.
	urgent := len(c.Tier.Kept) > 0 && (c.Tier.Urgent || c.Job.ID == "" && finished)
	if !leaves && c.Tier.Draining.Epoch == 0 && !urgent {
		return time.Time{}, nil
	}
	if done := c.Checkpoints; done.Failures > 0 {
		if retry := done.Tried.Add(min(firstDrainRetry<<min(done.Failures-1, 8), lastDrainRetry)); now.Before(retry) {
			return retry, nil
		}
	}
	if leaves {
		err := w.Drains.Empty(ctx, w.cluster)
		if fault.ClassOf(err) == fault.Busy { // the cluster may run again, and then needs its checkpoints at once
			return now.Add(firstDrainRetry), nil
		}
		return now, w.noteDrain(ctx, err)
	}
	return now, w.drain(ctx, c, plan)
}

// drain drains a checkpoint. If its parts stay out of reach, a direct checkpoint supersedes it.
func (w *watch) drain(ctx context.Context, c store.Cluster, plan spec.Schedule) error {
	_, err := w.Drains.Drain(ctx, w.cluster, history.Automatic, func(*api.Event) {})
	if errors.Is(err, tiers.ErrOutOfReach) && c.Checkpoints.Failures > 0 && needsStable(c, plan, w.Clock.Now()) {
		w.Logger.Warn("taking a direct checkpoint in place of a drain", "cluster", w.cluster, "reason", err)
		failure := w.Operations.TakeAutomatic(ctx, w.cluster)
		if failure == nil {
			return nil
		}
		err = fmt.Errorf("%w; a direct checkpoint has failed, too: %s", err, text.OneLine(failure))
	}
	return w.noteDrain(ctx, err)
}

// needsStable reports whether a cluster's guests run, and a stable checkpoint of them is due.
func needsStable(c store.Cluster, plan spec.Schedule, now time.Time) bool {
	every := schedule.IntervalOf(plan, c, now)
	return life.Of(c).Up() && c.Recovery.Phase == store.Healthy &&
		(c.Tier.Urgent || every > 0 && now.Sub(c.Checkpoints.Last) >= every)
}

// noteDrain records a drain that has failed like a checkpoint that has.
func (w *watch) noteDrain(ctx context.Context, err error) error {
	switch {
	case err == nil, errors.Is(err, tiers.ErrNothing):
		return nil
	case ctx.Err() != nil, errors.Is(err, store.ErrNotFound), fault.ClassOf(err) == fault.Busy:
		return err
	}
	w.Logger.Warn("drain failed", "cluster", w.cluster, "error", err)
	now, why := w.Clock.Now(), store.ClipReason(text.OneLine(err))
	return w.record(ctx, func(c store.Checkpoints) store.Checkpoints { return c.Failed(now, why) })
}
