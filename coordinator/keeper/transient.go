package keeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/operation"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/tier"
)

// Transients takes transient checkpoints; see operation.Runner.
type Transients interface {
	TakeTransient(ctx context.Context, cluster string) error
}

// transientDuty is the further duty for a cluster with transient checkpoints. The watch begins it. It has a goroutine
// of its own because the watch waits for the repository, which may hang.
var transientDuty = role{"transient checkpoints", time.Second, duty.Lengthy,
	func(k *Keeper, cluster string) func(context.Context) (time.Time, error) {
		return (&protector{Keeper: k, cluster: cluster}).look
	}}

const (
	// busyRetry is the longest pause before a round is tried again that had to wait for its turn.
	busyRetry = 100 * time.Millisecond
	// The pause after a failure doubles from failureRetry to turnRetry. After the first there is none, because
	// another partner may help.
	failureRetry = 250 * time.Millisecond
	// directRest is the shortest pause between two direct checkpoints without a transient one between them.
	directRest = time.Second
)

// protector takes the transient checkpoints of one cluster. One goroutine uses it.
type protector struct {
	*Keeper
	cluster string

	incarnation uint64         // to which the fields below belong
	last        time.Time      // when the latest checkpoint was due
	retry       time.Time      // when to try again; zero: the latest attempt has succeeded
	failures    int            // in a row
	direct      bool           // the latest checkpoint was a direct one
	braked      *store.Cluster // the record whose brake has set retry, if one has
}

// look takes a checkpoint if one is due, and returns when to look again.
func (p *protector) look(ctx context.Context) (next time.Time, err error) {
	c, err := p.Store.Cluster(ctx, p.cluster)
	if err != nil {
		return next, err
	}
	now := p.Clock.Now()
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil || s.Policies.Checkpoint.Transient == spec.Never {
		return next, duty.ErrDone // the watch reports a damaged record
	}
	if !life.Of(c).Up() || p.finished(c) {
		return now.Add(idle), nil
	}
	if p.incarnation != c.Since {
		*p = protector{Keeper: p.Keeper, cluster: p.cluster, incarnation: c.Since}
	}
	if was := p.braked; was != nil && (c.Tier.Brake.Pause == 0 || !c.Checkpoints.Last.Equal(was.Checkpoints.Last)) {
		p.retry = now // the policy has changed, or the tiers have room again
	}
	every := schedule.TransientInterval(s.Policies.Checkpoint, c, now)
	if next = p.due(every); now.Before(next) {
		return next, nil
	}
	if p.last = next; now.Sub(next) > every || !p.retry.IsZero() { // a short delay is made up for, to keep the rate
		p.last = now
	}
	err = p.take(ctx, c, s, every)
	return p.due(every), err
}

func (p *protector) due(every time.Duration) time.Time {
	if !p.retry.IsZero() {
		return p.retry
	}
	return p.last.Add(every)
}

// take takes a transient checkpoint, or else a direct one.
func (p *protector) take(ctx context.Context, c store.Cluster, s *spec.Spec, every time.Duration) error {
	wait, brake := schedule.Early(s, c, p.Clock.Now())
	allowed := p.Clock.Now().Add(wait)
	err := p.Transients.TakeTransient(ctx, p.cluster)
	again := p.direct
	p.direct, p.braked = errors.Is(err, operation.ErrDirect), nil
	// After a start, and after other rare events, the guests need one direct checkpoint to build on.
	early := p.direct && (again || fault.ClassOf(err) == fault.NoSpace)
	if early {
		why := fmt.Errorf("only stable checkpoints can be taken: %w", errors.Unwrap(err))
		if err := p.unprotected(ctx, &c, why); err != nil {
			return err
		}
		if wait > 0 { // further rounds would only fill the tiers, which other clusters need, too
			p.retry, p.braked = allowed, &c
			return nil
		}
	}
	if p.direct {
		p.Logger.Info("a checkpoint falls through to the repository", "cluster", p.cluster, "reason", errors.Unwrap(err))
		err = p.Operations.TakeAutomatic(ctx, p.cluster)
	}
	now := p.Clock.Now()
	p.retry = time.Time{}
	switch {
	case ctx.Err() != nil:
		return err
	case errors.Is(err, tier.ErrRebased):
		p.retry = now
	case fault.ClassOf(err) == fault.Busy:
		p.retry, p.direct = now.Add(min(every, busyRetry)), false
	case err != nil:
		p.retry = now.Add(min(failureRetry<<min(p.failures, 8)-failureRetry, turnRetry))
		p.failures, p.direct = p.failures+1, again
		return p.unprotected(ctx, &c, err)
	case early:
		if p.failures, brake.Last = 0, now.Round(0); again {
			p.retry = now.Add(max(every, directRest))
		}
		return p.update(ctx, p.cluster, func(c *store.Cluster) error {
			c.Tier.Brake = brake
			return nil
		})
	case p.direct:
		p.failures = 0
	default:
		if p.failures = 0; c.Tier.Unprotected != "" {
			p.History.Record(&api.HistoryEntry{Kind: history.Protected, Cluster: p.cluster, Text: "transient checkpoints go on"})
		}
	}
	return nil
}

// unprotected records, also in c, why no checkpoint could be taken. If a partner is lost and there is no other,
// the newest checkpoint has only one copy, so it is drained.
func (p *protector) unprotected(ctx context.Context, c *store.Cluster, cause error) error {
	why := store.ClipReason(text.OneLine(cause))
	if c.Tier.Unprotected == "" {
		p.Logger.Warn("the cluster is unprotected", "cluster", p.cluster, "reason", why)
		p.History.Record(&api.HistoryEntry{Kind: history.Unprotected, Cluster: p.cluster, Text: why})
	}
	urgent := errors.Is(cause, tiers.ErrNoPartner) && len(c.Tier.Kept) > 0 && !c.Tier.Urgent
	if why == c.Tier.Unprotected && !urgent {
		return nil
	}
	if c.Tier.Unprotected = why; urgent {
		defer p.wakeUp(post{p.cluster, checkpointDuty})
	}
	return p.update(ctx, p.cluster, func(now *store.Cluster) error {
		if now.Since == c.Since {
			now.Tier.Unprotected, now.Tier.Urgent = why, now.Tier.Urgent || urgent
		}
		return nil
	})
}
