package pages

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/tree"
	"fermata/nodeagent/pacer"
	"fermata/protocol/wait"
)

const (
	// searchPatience bounds how long the first round waits until the trees of restored memory are read. That is ten
	// times less work than to read the memory, but the repository may hang.
	searchPatience = 5 * time.Second

	// searchDelay is how long that work waits unless a round needs it. Guests that have just been restored need the
	// processors, and an experiment may soon roll them back again.
	searchDelay = 2 * time.Second
)

// Restart is the beginning of an incarnation from stored images.
type Restart struct {
	Guests []*Guest
	Packs  []string // from which they were made
	// Failed learns why the next checkpoint reads guests in full.
	Failed func(error)
}

// search is the work of Chain.Search.
type search struct {
	cancel context.CancelFunc
	hurry  func() // ends searchDelay
	done   chan struct{}
}

// Search adds packs to the index and reads the trees of restored objects, in the background, so that the first
// checkpoint can build on them.
func (c *Chain) Search(ctx context.Context, r Restart) {
	ctx, cancel := context.WithCancel(ctx)
	delay, hurry := context.WithCancel(ctx)
	s := &search{cancel: cancel, hurry: hurry, done: make(chan struct{})}
	c.search, c.restored = s, r.Packs
	go func() {
		defer close(s.done)
		defer hurry()
		_ = wait.For(delay, searchDelay) // its early end is no error
		if err := c.find(ctx, r); err != nil && ctx.Err() == nil {
			r.Failed(err)
		}
	}()
}

func (c *Chain) find(ctx context.Context, r Restart) error {
	repo, err := c.Open(ctx)
	if err != nil || ctx.Err() != nil {
		return err
	}
	errs := []error{repo.Expect(c.holder(), r.Packs), repo.Load(ctx, r.Packs)}
	var wanted []*base
	for _, g := range r.Guests {
		errs = append(errs, g.with(ctx, func() error {
			for _, b := range g.bases {
				if b.image == nil && b.found.Load() == nil {
					wanted = append(wanted, b)
				}
			}
			return nil
		}))
	}
	ids, _ := packstore.ParseIDs(r.Packs) // the restore has checked them
	inTier := slices.ContainsFunc(ids, pack.ID.Transient)
	for _, b := range wanted {
		errs = append(errs, pacer.Background(func() error {
			found, err := repo.Find(ctx, b.origin.Ref)
			if b.found.Store(found); inTier && errors.Is(err, tree.ErrUnknown) { // it has not been drained
				return nil
			}
			return err
		}))
	}
	return errors.Join(errs...)
}

// awaitSearch ends the search before the first cut. What it has not found in time is captured in full.
func (c *Chain) awaitSearch(ctx context.Context) error {
	if c.search == nil {
		return nil
	}
	c.search.hurry()
	select {
	case <-c.search.done:
	case <-time.After(searchPatience):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	c.endSearch()
	return nil
}

func (c *Chain) endSearch() {
	if s := c.search; s != nil {
		c.search = nil
		s.cancel()
		<-s.done
	}
}
