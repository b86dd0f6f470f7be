package tiers

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/text"
	"fermata/protocol/tier"
	"fermata/protocol/wait"
)

// ErrNothing says that a cluster has no transient checkpoint.
var ErrNothing = errors.New("no transient checkpoint")

// ErrOutOfReach says that a drain has failed for want of its parts, which may be intact. A direct checkpoint does not
// need them.
var ErrOutOfReach = errors.New("no holder can provide a part")

// ErrUntried says that a drain has not begun, because the cluster's record could not be read or changed.
var ErrUntried = errors.New("begin a drain")

// Untried adds ErrUntried to an error of the store, unless that says that there is nothing to drain.
func Untried(err error) error {
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, ErrNothing) {
		return err
	}
	return fault.Wrap(fault.ClassOf(err), fmt.Errorf("%w: %w", ErrUntried, err), "")
}

// errQuota says that the user of a job may store no more.
var errQuota = errors.New("over quota")

// labelPatience is the age up to which a superseded checkpoint with a label waits for holders that are out of reach.
// No other one can be drained meanwhile.
const labelPatience = time.Hour

// stepDrain is the only step of a drain in progress events.
const stepDrain = "store"

// Drain makes the newest transient checkpoint of a cluster a stable one, beside later rounds. It first completes a
// drain that has begun. by is history.Automatic, or empty for the caller.
//
// On error: ErrNothing if there is none.
func (t *Tiers) Drain(ctx context.Context, cluster, by string, progress func(*api.Event)) (*api.Checkpoint, error) {
	asked, err := t.Store.Outline(ctx, cluster)
	if err != nil {
		return nil, Untried(err)
	}
	wanted, _ := asked.Tier.Newest()
	runs := life.Of(asked).Up()
	completes := by == history.Automatic && runs && asked.Tier.Draining.Epoch != 0
	if completes {
		wanted = asked.Tier.Draining // the schedule decides about the next one
	}
	if wanted.Epoch = max(wanted.Epoch, asked.Tier.Draining.Epoch); wanted.Epoch == 0 {
		if len(asked.Tier.Partners) > 0 && by != history.Automatic { // a label may have begun the drain before the caller
			done, err := t.newestStable(ctx, cluster, max(asked.Since, asked.Tier.Lost.Epoch))
			if err == nil && done.GetLabel() != "" {
				return done, nil
			}
		}
		return nil, fault.New(fault.NotFound, "cluster %s has %w that is newer than its stable ones", cluster, ErrNothing)
	}
	end, err := t.turn(ctx, cluster, draining)
	if err != nil {
		return nil, err
	}
	defer end()
	if now, err := t.Store.Outline(ctx, cluster); err == nil && completes && now.Tier.Draining.Epoch != wanted.Epoch {
		return t.newestStable(ctx, cluster, wanted.Epoch) // whoever had the turn has ended it
	}
	for {
		done, err := t.drainNext(ctx, cluster, by, progress)
		if errors.Is(err, ErrNothing) { // somebody else has been faster
			return t.newestStable(ctx, cluster, wanted.Epoch)
		}
		if err != nil || done.GetEpoch() >= wanted.Epoch {
			return done, err
		}
	}
}

// RequestDrain has the keeper drain the newest transient checkpoint of a cluster ahead of the schedule.
// With fallsBack, the one before it goes first; see tier.Ledger.Recovered.
func (t *Tiers) RequestDrain(ctx context.Context, cluster string, fallsBack bool) error {
	defer t.Wake(cluster)
	return t.update(ctx, cluster, func(c *store.Cluster) error {
		if fallsBack {
			c.Tier.Ledger = c.Tier.Recovered()
		}
		c.Tier.Urgent = len(c.Tier.Kept) > 0
		return nil
	})
}

func (t *Tiers) newestStable(ctx context.Context, cluster string, oldest uint64) (*api.Checkpoint, error) {
	epochs, err := t.Archive.Epochs(ctx, cluster)
	if err != nil {
		return nil, err
	}
	if len(epochs) == 0 || epochs[0] < oldest {
		return nil, fault.New(fault.Aborted, "%s was lost or left behind, so there is %w",
			record.ID(cluster, oldest), ErrNothing)
	}
	m, err := t.Archive.Unsuspected(ctx, cluster, epochs[0])
	if err != nil {
		return nil, err
	}
	return record.Checkpoint(m)
}

// drainNext drains one checkpoint. It records which, so that a successor completes the drain.
func (t *Tiers) drainNext(
	ctx context.Context, cluster, by string, progress func(*api.Event),
) (done *api.Checkpoint, err error) {
	var c store.Cluster
	err = t.update(ctx, cluster, func(now *store.Cluster) error {
		if now.Tier.Ledger = now.Tier.BeginDrain(); now.Tier.Draining.Epoch == 0 {
			return ErrNothing
		}
		c = *now
		return nil
	})
	if err != nil {
		return nil, Untried(err)
	}
	defer t.Wake(cluster)
	k, begun := c.Tier.Draining, t.Clock.Now()
	id := record.ID(cluster, k.Epoch)
	about := &api.Operation{Kind: history.DrainCheckpoint, Cluster: cluster, By: by}
	err = t.History.Run(ctx, about, func(ctx context.Context) (_ history.Result, err error) {
		if done, err = t.store(ctx, c, progress); err == nil {
			err = t.drained(ctx, cluster, k, t.Clock.Since(begun))
		} else if ctx.Err() == nil {
			err = t.unlessLeftBehind(ctx, cluster, k, err)
			err = errors.Join(err, t.failed(ctx, cluster, k, err), t.Announce(ctx, cluster))
		}
		if err != nil {
			return history.Result{}, fmt.Errorf("drain %s: %w", id, err)
		}
		t.ReleaseBases(ctx, cluster)
		report := &api.Event{Result: &api.Event_Checkpoint{Checkpoint: done}}
		return history.Result{Text: "drained " + id, Checkpoint: id, Report: report}, nil
	})
	return done, err
}

// unlessLeftBehind returns the error of a drain, unless a restart has dropped its checkpoint meanwhile. The nodes may
// then have freed the packs that it was reading, which is no damage.
func (t *Tiers) unlessLeftBehind(ctx context.Context, cluster string, k tier.Checkpoint, cause error) error {
	if c, err := t.Store.Outline(ctx, cluster); err == nil && c.Since > k.Epoch && c.Tier.Draining.Epoch != k.Epoch {
		return fault.New(fault.Aborted, "a restart has left it behind")
	}
	return cause
}

// store has the parts stored in the repository, and commits their manifest there.
func (t *Tiers) store(ctx context.Context, c store.Cluster, progress func(*api.Event)) (*api.Checkpoint, error) {
	k := c.Tier.Draining
	if err := t.Archive.Own(ctx); err != nil {
		return nil, noVerdict(err)
	}
	if m, err := t.Archive.Unsuspected(ctx, c.Name, k.Epoch); err == nil { // an earlier attempt got that far
		return record.Checkpoint(m)
	}
	if err := t.Admit(ctx, c.Name); fault.ClassOf(err) == fault.NoSpace {
		return nil, fmt.Errorf("%w: %w", errQuota, err)
	} else if err != nil {
		return nil, noVerdict(err)
	}
	if err := t.markBases(ctx, c.Name); err != nil { // they are about to lose their place as the newest
		return nil, noVerdict(err)
	}
	f, err := t.Locate(ctx, c, k)
	if err != nil {
		return nil, outOfReach(err)
	}
	t.activities.Store(c.Name, &activity{})
	defer t.activities.Delete(c.Name)
	images := make([]*api.NodeImage, len(f.parts))
	base, _ := t.Archive.Unsuspected(ctx, c.Name, k.Base) // without it, the nodes find out what is wrong
	inBase := f.baseParts(base)
	g, gctx := errgroup.WithContext(ctx)
	for i, p := range f.parts {
		g.Go(func() (err error) {
			req := &api.DrainPartRequest{Part: p.HeldPart, Base: k.Base, InBase: inBase[i]}
			images[i], err = t.storePart(gctx, req, progress)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, outOfReach(f.judge(err))
	}
	if err := failpoint.Inject(ctx, failpoint.CoordinatorBeforeDrain); err != nil {
		return nil, err
	}
	taken, err := t.taken(c, k)
	if err != nil {
		return nil, err
	}
	outcome := t.Archive.Outcome(round.ID{Cluster: c.Name, Epoch: round.Epoch(k.Epoch)}, taken, 0)
	if got, err := outcome.Commit(ctx, f.evidence(images)); err != nil {
		return nil, err
	} else if got != round.Committed {
		return nil, fault.New(fault.Corrupt, "its epoch has been aborted in the repository")
	}
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterDrain); err != nil {
		return nil, err
	}
	return outcome.Checkpoint()
}

// outOfReach adds ErrOutOfReach to an error of the holders, unless that names another cause.
func outOfReach(err error) error {
	if class := fault.ClassOf(err); class == fault.Unavailable || class == fault.Unknown {
		return fault.Wrap(class, fmt.Errorf("%w: %w", ErrOutOfReach, err), "")
	}
	return err
}

// storePart asks one holder after the other to store a part.
//
// On error: the class is corrupt only if all of them say so.
func (t *Tiers) storePart(ctx context.Context, req *api.DrainPartRequest, progress func(*api.Event)) (
	*api.NodeImage, error,
) {
	p := req.GetPart()
	end, err := t.awaitWriter(p.GetPart().GetId().GetCluster(), func() (func(), error) { return t.Rounds.Turn(ctx) })
	if err != nil {
		return nil, err
	}
	defer end()
	var failure error
	for _, h := range p.GetHolders() {
		noted := t.noting(p.GetPart().GetId().GetCluster(), progress)
		image, err := t.follow(ctx, h, stepDrain, noted, func(ctx context.Context, c api.TierClient) (updates, error) {
			return c.DrainPart(ctx, req)
		})
		if err == nil && h.GetNode() != p.GetPart().GetNode() {
			// The part's own node may have stored it as well, and would then build on packs that no manifest names.
			return image, t.update(ctx, p.GetPart().GetId().GetCluster(), func(c *store.Cluster) error {
				if c.Tier.Base < p.GetPart().GetId().GetEpoch() {
					c.Tier.Base = 0
				}
				return nil
			})
		}
		class := fault.ClassOf(err)
		if ctx.Err() != nil || class != fault.Unavailable && class != fault.Unknown && class != fault.Corrupt {
			return image, err
		}
		if failure == nil || class != fault.Corrupt {
			failure = err
		}
	}
	return nil, failure
}

// drained records a drain whose manifest is committed, which lets the nodes free their packs. It waits for an operation
// on the cluster, because a restart may have chosen the checkpoint while it was transient.
func (t *Tiers) drained(ctx context.Context, cluster string, k tier.Checkpoint, took time.Duration) error {
	err := wait.Until(ctx, inventory.Pause, func() (bool, error) {
		holder := t.Term.Claimed(cluster)
		return holder == "" || holder == Round, nil
	})
	if err != nil {
		return err
	}
	return t.update(ctx, cluster, func(c *store.Cluster) error {
		if c.Tier.Draining.Epoch == k.Epoch && k.Begun.After(c.Checkpoints.Last) {
			c.Checkpoints = c.Checkpoints.Taken(k.Begun, took)
		}
		if c.Tier.Urgent {
			c.Tier.Brake.Last = t.Clock.Now().Round(0)
		}
		c.Tier.Ledger, c.Tier.Urgent, c.Tier.DrainProblem = c.Tier.Drained(k.Epoch), false, ""
		return nil
	})
}

// failed records why a drain has failed. Unless the checkpoint is damaged or superseded, the next attempt reuses the
// packs of this one.
func (t *Tiers) failed(ctx context.Context, cluster string, k tier.Checkpoint, cause error) error {
	c, err := t.Store.Outline(ctx, cluster)
	if err != nil {
		return err
	}
	damaged := fault.ClassOf(cause) == fault.Corrupt
	abandons := damaged || t.needless(c, k, cause)
	if abandons {
		id := round.ID{Cluster: cluster, Epoch: round.Epoch(k.Epoch)}
		if err := t.Archive.GiveUp(ctx, id, "the drain has failed"); err != nil {
			return err
		}
	}
	return t.update(ctx, cluster, func(c *store.Cluster) error {
		c.Tier.DrainProblem = store.ClipReason(text.OneLine(cause))
		if damaged {
			c.Tier.Ledger = c.Tier.Damaged(k.Epoch)
		} else if abandons {
			c.Tier.Ledger = c.Tier.Abandoned(k.Epoch)
		}
		return nil
	})
}

// needless reports whether a drain that has failed is not worth another attempt, because newer work is saved.
func (t *Tiers) needless(c store.Cluster, k tier.Checkpoint, cause error) bool {
	_, kept := c.Tier.Find(k.Epoch)
	waits := k.Label != "" && errors.Is(cause, ErrOutOfReach) && t.Clock.Since(k.Begun) < labelPatience &&
		life.Of(c).Up() // otherwise no direct checkpoint can stand in for later drains
	return !kept && !waits && (c.Tier.Base > k.Epoch || c.Since > k.Epoch)
}
