package pages

import (
	"context"
	"fmt"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/tier"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// destination is where a round writes to.
type destination struct {
	repo   *repository.Repository
	writer *repository.Writer
	// fit returns what the destination can use of a base, which stays as it is.
	fit func(at tier.Object, b *base) (fitted, error)
	end func() // is called after the round
}

// fitted is a base as one round can use it.
type fitted struct {
	partial  *repository.Partial
	unusable Reason // if set, partial does not count
}

func (c *Chain) toRepository(ctx context.Context, repo *repository.Repository, epoch uint64) (destination, error) {
	if err := c.awaitSearch(ctx); err != nil {
		return destination{}, err
	}
	if c.takenOver != nil {
		packs, err := c.takenOver.packs(repo, manifest.Round{Cluster: c.Cluster, Epoch: epoch})
		if err != nil {
			return destination{}, fmt.Errorf("find the last checkpoint: %w", err)
		}
		c.restored = packs
	}
	if err := repo.Expect(c.holder(), c.restored); err != nil {
		return destination{}, err
	}
	c.takenOver, c.restored = nil, nil
	w, err := repo.Begin(ctx, c.writerOf(epoch))
	if err != nil {
		return destination{}, err
	}
	return destination{repo: repo, writer: w, end: func() {}, fit: func(_ tier.Object, b *base) (f fitted, err error) {
		if b.image != nil {
			f.partial, err = repo.Fit(b.image, nil)
		} else if f.partial = b.found.Load(); f.partial == nil {
			f.unusable = First
		}
		return f, err
	}}, nil
}

// toTier returns a destination whose images need no stable checkpoint but t.Base, because only that is kept for them.
func (c *Chain) toTier(stable *repository.Repository, epoch uint64, t round.Transient) (destination, error) {
	drained, known := c.Tier.Stable(t.Base)
	moves, kept := c.stable != t.Base, c.kept
	if moves && (c.stable == 0 || !known) {
		return destination{}, fault.New(fault.Mismatch, "the guests have no stable checkpoint to build on")
	}
	repo, end, err := c.Tier.Begin(stable, t)
	if err != nil {
		return destination{}, err
	}
	w, err := repo.NewWriter(c.writerOf(epoch))
	if err != nil {
		end()
		return destination{}, fmt.Errorf("open writer: %w", err)
	}
	c.Tier.ForgetGone()
	if moves && !t.Releases {
		c.Durable(t.Base)
	}
	return destination{repo: repo, writer: w, end: end, fit: func(at tier.Object, b *base) (f fitted, err error) {
		var onto *repository.Image
		if moves {
			onto = drained.Images[at]
		}
		if b.epoch != kept || moves && onto == nil {
			return fitted{unusable: offChain}, nil
		}
		if f.partial, err = repo.Fit(b.image, onto); moves || !repo.Owns(b.image) {
			c.Tier.ForgetGone() // Fit has added packs to the index
		}
		return f, err
	}}, nil
}

func (c *Chain) holder() repository.Holder {
	return repository.Holder{Cluster: c.Cluster, Node: c.Node}
}

func (c *Chain) writerOf(epoch uint64) repository.WriterConfig {
	return repository.WriterConfig{Cluster: c.Cluster, Epoch: epoch, Node: c.Node}
}
