package operation

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/internal/claim"
	"fermata/coordinator/internal/copying"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/term"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/outside"
	"fermata/protocol/text"
	"fermata/protocol/tier"
)

// ErrDirect says that the tiers cannot take a checkpoint until one has gone straight to the repository.
var ErrDirect = errors.New("the next checkpoint goes straight to the repository")

var errNoBase = errors.New("the guests have no stable checkpoint to build on, as after a start or rollback")

// TakeTransient takes a transient checkpoint that no operator has asked for. It touches neither the repository nor the
// history, and gives way to operators' commands.
//
// On error: ErrDirect, tier.ErrRebased, or the class is busy if the checkpoint has to wait for its turn.
func (r *Runner) TakeTransient(ctx context.Context, cluster string) error {
	return claim.Yielding(ctx, func(ctx context.Context, giveWay context.CancelCauseFunc) error {
		end, err := r.Term.Claim(ctx, cluster, term.Work{Text: tiers.Round, GiveWay: giveWay, Quiet: true})
		if err != nil {
			return err
		}
		defer end()
		c := r.checkpointing(&api.CheckpointRequest{Cluster: cluster, Transient: true}, quiet)
		c.routine = true
		c.giveWay = func() { giveWay(fault.New(fault.Busy, "%s gave way to the drain of a node", tiers.Round)) }
		if err := c.plan(ctx); err != nil {
			return err
		}
		defer c.watch(c.cluster.Tier.Cost)()
		_, err = c.takeTransient(ctx)
		return err
	})
}

// CopyingTo returns the transient rounds in progress that may leave a copy on a node, by cluster. Those that begin
// after the node is cordoned leave none, unless it has guests of their cluster.
func (r *Runner) CopyingTo(node string) map[string]*copying.Round {
	return r.copies.To(node)
}

// takeBestLevel takes a transient checkpoint, or else a direct one that says why.
func (c *checkpoint) takeBestLevel(ctx context.Context) (*api.Event, error) {
	outcome, err := c.takeTransient(ctx)
	if errors.Is(err, tier.ErrRebased) {
		if c.cluster, err = c.Store.Cluster(ctx, c.cluster.Name); err == nil {
			outcome, err = c.takeTransient(ctx)
		}
	}
	if errors.Is(err, ErrDirect) {
		result, directErr := c.takeStable(ctx)
		if done := result.GetCheckpoint(); done != nil {
			done.Warnings = append(done.Warnings, "it is a stable one: "+text.OneLine(errors.Unwrap(err)))
		}
		return result, directErr
	}
	if err != nil {
		return nil, err
	}
	done, err := outcome.Checkpoint()
	return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: done}}, err
}

// fallThrough is ErrDirect with its cause.
type fallThrough struct{ cause error }

func (f fallThrough) Error() string { return fmt.Sprintf("%s; %s", f.cause, ErrDirect) }

func (f fallThrough) Is(target error) bool { return target == ErrDirect }

func (f fallThrough) Unwrap() error { return f.cause }

// takeTransient takes the checkpoint in a round that writes to the tiers.
func (c *checkpoint) takeTransient(ctx context.Context) (*tiers.Outcome, error) {
	name, ledger := c.cluster.Name, c.cluster.Tier.Ledger
	if c.options.LeavesOut {
		return nil, fault.New(fault.Unavailable, "cluster %s has lost a node, so it can take only stable checkpoints", name)
	}
	if err := c.Tiers.Limits.CheckRound(c.cluster, c.begun); fault.ClassOf(err) == fault.NoSpace {
		return nil, fallThrough{err}
	} else if err != nil {
		return nil, err
	}
	listed := c.copies.Begin(name, c.giveWay)
	defer listed.End()
	partners, err := c.Tiers.Partners(ctx, c.cluster, c.infos)
	if err != nil {
		return nil, err
	}
	var holders []string
	for _, partner := range partners {
		holders = append(holders, partner.GetNode())
	}
	listed.Chose(holders)
	if ledger.Base < c.cluster.Since {
		return nil, fallThrough{errNoBase}
	}
	if !c.routine && c.baseIsDamaged(ctx) {
		return nil, fallThrough{errors.New("the stable checkpoint to build on is damaged")}
	}
	var epoch uint64
	err = c.Term.Surely(ctx, func(ctx context.Context) (err error) { // Base has made it newer than all in the repository
		epoch, err = c.Store.NextEpoch(ctx, c.Term.Fence(), name, 0)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("choose an epoch for cluster %s: %w", name, err)
	}
	outcome := &tiers.Outcome{Tiers: c.Tiers, Taken: c.about(epoch), Skew: c.skew(), Base: ledger.Base, Partners: partners}
	outcome.Taken.Estimate = c.cluster.Tier.Cost
	if c.routine {
		outcome.Scheduled = c.spec
	}
	job := c.job(epoch)
	job.Store, job.Outcome = outcome, outcome
	job.Transient = func(node string) *api.TransientRound {
		return &api.TransientRound{
			BegunUnixNs: c.begun.UnixNano(), Base: ledger.Base, Keep: api.TierKeepOf(name, ledger.Keep()),
			Partner: partners[node], Releases: !c.spec.Has(outside.Hold),
		}
	}
	err = c.Rounds.Run(c.Term.Context(), ctx, job)
	if errors.Is(err, tier.ErrDraining) {
		return nil, fallThrough{tier.ErrDraining}
	}
	switch fault.ClassOf(err) {
	case fault.NoSpace, fault.Mismatch, fault.Corrupt:
		return nil, fallThrough{briefIfFull(err)}
	}
	return outcome, err
}

// fullTier finds an agent's refusal, which arrives only as text.
var fullTier = regexp.MustCompile(`the tier of node \S+ is full.*`)

// briefIfFull leaves out the steps of a round that has met a full tier: which write was the last does not matter.
func briefIfFull(err error) error {
	cause := fullTier.FindString(err.Error())
	if cause == "" {
		return err
	}
	if !strings.Contains(cause, "; ") { // the agent has given no hint
		cause += "; raise tier.size_mib, or drain more often"
	}
	return fault.New(fault.ClassOf(err), "%s", cause)
}

// baseGlance is how long an operator's transient checkpoint waits for the repository, which may hang.
const baseGlance = 500 * time.Millisecond

// baseIsDamaged reports whether that is known. The keeper finds it out, too, but some seconds later.
func (c *checkpoint) baseIsDamaged(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, baseGlance)
	defer cancel()
	marks, err := c.Archive.Marks(ctx, c.cluster.Name)
	return err == nil && slices.Contains(marks.Damaged, c.cluster.Tier.Base)
}

// earlierTransient is earlier for a transient checkpoint.
func (c *checkpoint) earlierTransient(ctx context.Context) (*api.Checkpoint, error) {
	cluster, err := c.Store.Outline(ctx, c.req.GetCluster())
	for _, k := range cluster.Tier.Kept {
		if k.Request == c.req.GetRequestId() {
			return tiers.Describe(c.req.GetCluster(), k), nil
		}
	}
	if err != nil {
		return nil, err
	}
	// It may have been drained since, or have gone straight to the repository.
	if !life.Of(cluster).Up() { // so no round has to wait for the answer
		return c.earlierStable(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, baseGlance)
	defer cancel()
	stable, _ := c.Archive.OfRequest(ctx, c.req.GetCluster(), c.req.GetRequestId()) // the tiers work without it
	return stable, nil
}
