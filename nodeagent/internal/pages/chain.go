package pages

import (
	"context"
	"errors"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent/tier"
	"fermata/protocol/round"
)

// Tier is a cluster's way into the node's tier; see tier.Source.
type Tier interface {
	Begin(stable *repository.Repository, t round.Transient) (_ *repository.Repository, end func(), err error)
	ForgetGone()
	Stable(epoch uint64) (_ tier.Stable, known bool)
	SetStable(tier.Stable)
}

// Chain is the series of checkpoints of one incarnation of a cluster on this node.
//
//	Begin ── Borrow ── Arm ── Put ── Finish ── Release ── Commit or Abort
//
// Concurrency: one goroutine at a time.
type Chain struct {
	Cluster, Node string
	Tier          Tier
	// InTier reports whether the node has a part of a round.
	InTier func(epoch uint64) bool
	// Durable lets the frames leave that have waited for a checkpoint.
	Durable func(epoch uint64)
	// Open returns the repository, whose operations end with ctx.
	Open func(ctx context.Context) (*repository.Repository, error)

	takenOver *TakenOver // nil unless an earlier agent has run the guests, and no direct round has begun since
	restored  []string   // packs from which the guests were made, until the first direct round
	last      *Round     // that has begun last; may be nil
	search    *search    // nil unless guests were restored, and no direct round has begun since

	// Only Commit changes these:
	kept   uint64    // epoch of the last round that was committed; 0: none
	keptAt time.Time // when that became known
	direct uint64    // the same for direct rounds
	stable uint64    // the only stable checkpoint that the bases of kept need; 0: unknown
}

// leanWithin is the longest time between two rounds for which it pays to track single pages.
const leanWithin = 2 * time.Second

// Direct returns the epoch of the last direct checkpoint, or 0.
func (c *Chain) Direct() uint64 { return c.direct }

// Begin begins a round, and gives up one whose outcome never arrived. The caller must release the result.
func (c *Chain) Begin(ctx context.Context, repo *repository.Repository, epoch uint64, o round.Options) (*Round, error) {
	c.Abort()
	r := &Round{epoch: epoch, options: o, Lean: o.IsTransient() && time.Since(c.keptAt) < leanWithin}
	var err error
	if o.IsTransient() {
		r.to, err = c.toTier(repo, epoch, o.Transient)
	} else {
		r.to, err = c.toRepository(ctx, repo, epoch)
	}
	if err != nil {
		return nil, err
	}
	r.Writer, c.last = r.to.writer, r
	return r, nil
}

// Abort drops the drafts of the last round.
func (c *Chain) Abort() {
	if c.last != nil {
		c.last.finished = nil
	}
}

// Commit makes the images of a round the bases of its guests.
//
// Preconditions: the round is released.
func (c *Chain) Commit(ctx context.Context, epoch uint64) error {
	if epoch == c.kept {
		return nil
	}
	c.kept, c.keptAt = epoch, time.Now()
	r := c.last
	if c.last = nil; r == nil || r.epoch != epoch { // an earlier agent has stored it
		if !c.InTier(epoch) {
			c.direct = epoch
			c.Durable(epoch)
		}
		return nil
	}
	if t := r.options.Transient; !r.options.IsTransient() {
		c.direct, c.stable = epoch, epoch
		if r.finished != nil {
			r.Writer.Committed()
		}
		c.Tier.SetStable(tier.Stable{Epoch: epoch, Images: r.images()})
		c.Durable(epoch)
	} else if c.stable = t.Base; t.Releases {
		c.Durable(epoch)
	}
	var errs []error
	for _, d := range r.finished {
		errs = append(errs, d.commit(ctx))
	}
	return errors.Join(errs...)
}

// Close ends the work in the background, and spares other rounds the packs of these guests.
func (c *Chain) Close() {
	c.endSearch()
	if repo, err := c.Open(context.Background()); err == nil {
		repo.Leave(c.holder())
	}
}
