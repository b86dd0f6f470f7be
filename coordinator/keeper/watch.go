package keeper

import (
	"cmp"
	"context"
	"errors"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// watch looks after the checkpoints of one cluster. One goroutine uses it.
type watch struct {
	*Keeper
	cluster string

	incarnation uint64    // epoch in which the cluster's incarnation began, when it was last seen running
	since       time.Time // when that incarnation was first seen; zero: the cluster does not run, or has no schedule
	looked      bool      // last is set
	last        time.Time // when the newest checkpoint that was seen began
	old         bool      // a checkpoint was taken, and old ones have not been deleted since
	deleteAt    time.Time // when old ones may be deleted
	refused     time.Time // since when their deletion has waited for its turn; zero: it does not
	undeleted   error     // why their latest deletion has failed
	trouble     error     // what the latest look has found to be failing
}

// What can go wrong besides a checkpoint that fails.
const (
	missed    = "automatic checkpoint missed" // none could be begun for a whole interval
	undeleted = "cannot delete old checkpoints"
)

// do is look as a duty, which also fails while the failures last that look only records.
func (w *watch) do(ctx context.Context) (time.Time, error) {
	next, err := w.look(ctx)
	return next, cmp.Or(err, duty.Lasting(w.trouble))
}

// look does one thing that is due, and returns when to look again. After an error, that is after
// a pause.
func (w *watch) look(ctx context.Context) (next time.Time, err error) {
	c, err := w.Store.Cluster(ctx, w.cluster)
	if err != nil {
		return next, err
	}
	now := w.Clock.Now().Round(0) // the record has only wall-clock times, and comparisons must agree
	if c.SetBack(now) {
		w.Logger.Warn("correcting recorded times that are in the future; the clock was set back", "cluster", w.cluster)
		return now, w.update(ctx, w.cluster, func(c *store.Cluster) error {
			c.SetBack(w.Clock.Now())
			return nil
		})
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if w.trouble = err; err != nil {
		return now.Add(idle), nil
	}
	finished := w.finished(c)
	if life.Of(c).Up() && !finished {
		if w.trouble = w.undeleted; c.Checkpoints.Failures > 0 {
			w.trouble = errors.New(c.Checkpoints.Reason)
		}
	}
	plan := s.Policies.Checkpoint
	w.follow(c, plan, now)
	w.tendTrickle(c, plan)
	if w.old && !now.Before(w.deleteAt) { // first, because the next checkpoint may always be due already
		if err := w.deleteOld(ctx, c, plan, now); err != nil {
			return next, err
		}
	}
	if next, err := w.tendTiers(ctx, c, plan, finished, now); !next.IsZero() {
		return next, err
	}
	every := schedule.IntervalOf(plan, c, now)
	if finished {
		if err := w.forgive(ctx, c); err != nil {
			return next, err
		}
		every = 0
	}
	if every == 0 || !life.Of(c).Up() {
		if w.since = (time.Time{}); w.old {
			return w.deleteAt, nil
		}
		return now.Add(idle), nil
	}
	if w.since.IsZero() || w.incarnation != c.Since {
		w.since, w.incarnation = now, c.Since
	}
	holder := w.Term.Claimed(w.cluster)
	if holder == tiers.Round { // it is over in a moment
		holder = ""
	}
	state := schedule.State{Every: every, Phase: schedule.Phase(w.cluster), Since: w.since, Done: c.Checkpoints, Busy: holder != ""}
	do, next := schedule.Decide(state, now)
	switch {
	case do == schedule.Begin && len(c.Tier.Kept) > 0:
		return now, w.drain(ctx, c, plan)
	case do == schedule.Begin:
		return now, w.take(ctx, state)
	case do == schedule.Miss:
		return now, w.note(ctx, missed, "the cluster was busy for a whole interval; now in progress: "+holder)
	case w.old && w.deleteAt.Before(next):
		return w.deleteAt, nil
	}
	return next, nil
}

// follow notices a new checkpoint, whoever has asked for it, and a clock that was set back.
func (w *watch) follow(c store.Cluster, plan spec.Schedule, now time.Time) {
	switch {
	case w.old || !w.looked || w.last.Equal(c.Checkpoints.Last):
	case schedule.RetainsAfterAny(plan, c):
		w.old = true
	case !plan.Keep.IsZero():
		w.Logger.Info("no checkpoint is deleted after a manual one, because an earlier release may have stored the rules",
			"cluster", w.cluster)
	}
	w.looked, w.last = true, c.Checkpoints.Last
	if w.since.After(now) {
		w.since = now
	}
	if w.deleteAt.After(now.Add(turnRetry)) {
		w.deleteAt, w.refused = now, time.Time{}
	}
}

// take takes a checkpoint.
func (w *watch) take(ctx context.Context, state schedule.State) error {
	err := w.Operations.TakeAutomatic(ctx, w.cluster)
	now := w.Clock.Now()
	switch {
	case err == nil:
		w.old = true
		return nil
	case ctx.Err() != nil:
		return err // the next leader finds out how the checkpoint ended
	case fault.ClassOf(err) == fault.Busy:
		state.Busy = true
		if do, _ := schedule.Decide(state, now); do == schedule.Miss {
			err = errors.Join(err, w.note(ctx, missed, text.OneLine(err)))
		}
		return err
	}
	w.Logger.Warn("automatic checkpoint failed", "cluster", w.cluster, "failures", state.Done.Failures+1, "error", err)
	return w.record(ctx, func(c store.Checkpoints) store.Checkpoints { return c.Failed(now, store.ClipReason(text.OneLine(err))) })
}

// deleteOld deletes the checkpoints that no rule keeps, or leaves that for later. If their turn has
// not come for a whole interval, it records the reason, unless there is one for something else.
func (w *watch) deleteOld(ctx context.Context, c store.Cluster, plan spec.Schedule, now time.Time) error {
	var err error
	if !plan.Keep.IsZero() && !c.Job.Void { // those of a finished job are all deleted
		err = w.Operations.Retain(ctx, w.cluster)
	}
	switch {
	case ctx.Err() != nil:
		return err
	case fault.ClassOf(err) == fault.Busy:
		w.Logger.Debug("the deletion of old checkpoints waits for its turn", "cluster", w.cluster, "reason", err)
		w.deleteAt = now.Add(turnRetry)
		if w.refused.IsZero() {
			w.refused = now
		}
		if c.Checkpoints.Reason != "" || now.Sub(w.refused) < cmp.Or(schedule.IntervalOf(plan, c, now), idle) {
			return nil
		}
		return w.note(ctx, undeleted, text.OneLine(err))
	}
	w.old, w.deleteAt, w.refused = false, time.Time{}, time.Time{}
	if w.undeleted = err; err != nil {
		return w.note(ctx, undeleted, text.OneLine(err))
	}
	return nil
}

// note logs and records what went wrong besides a checkpoint that failed.
func (w *watch) note(ctx context.Context, what, why string) error {
	w.Logger.Warn(what, "cluster", w.cluster, "reason", why)
	if what == missed {
		w.History.Record(&api.HistoryEntry{Kind: history.CheckpointMissed, Cluster: w.cluster, Text: why})
	}
	now := w.Clock.Now()
	return w.record(ctx, func(c store.Checkpoints) store.Checkpoints { return c.Noted(now, store.ClipReason(what+": "+why)) })
}

func (w *watch) record(ctx context.Context, change func(store.Checkpoints) store.Checkpoints) error {
	return w.update(ctx, w.cluster, func(c *store.Cluster) error {
		c.Checkpoints = change(c.Checkpoints)
		return nil
	})
}
