// Package archive gives the coordinator access to the repository: to checkpoints, in the
// form of the API, to the outcomes of rounds, and to the holds that restarts place on
// checkpoints.
//
// Every call ends soon after its context, whatever the file system of the repository does.
// Otherwise a hanging file system could block a term, a cluster or the shutdown forever.
//
// Operations on a hanging file system are abandoned, not awaited. The system call cannot be cancelled, so it
// continues in the background while leadership, other operations and exits go on.
package archive

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

// storagePatience bounds one operation of the repository's file system. A parallel file
// system completes a failover within this time.
const storagePatience = time.Minute

// glanceBudget bounds the reads from the repository before an operation begins, because
// they block the cluster.
const glanceBudget = 15 * time.Second

// Archive gives one coordinator access to the repository.
//
// Concurrency: safe for use by several goroutines.
type Archive struct {
	repo         *repository.Repository // immutable; only used through storage
	paced        *repository.Repository // the same, for upkeep; see Pace
	dir          string                 // immutable
	installation Installation           // immutable
	log          hclog.Logger

	garbage    chan struct{} // buffered 1; see Garbage
	awaitsRoom atomic.Bool
}

// Open opens an existing repository. It never creates one: a missing repository usually
// means that its file system is not mounted. Open returns when ctx ends, even if the file
// system does not answer. It refuses the repository of another installation.
func Open(ctx context.Context, cfg repository.Config, installation Installation, log hclog.Logger) (*Archive, error) {
	a := &Archive{dir: cfg.Dir, installation: installation, log: log, garbage: make(chan struct{}, 1)}
	cfg.LeftBare = a.garbage
	var err error
	if a.repo, err = open(ctx, cfg); err != nil {
		return nil, err
	}
	a.paced = a.repo
	ctx, cancel := a.glance(ctx)
	defer cancel()
	switch err := a.Own(ctx); {
	case fault.ClassOf(err) == fault.Mismatch, errors.Is(err, repository.ErrCorrupt), errors.Is(err, repository.ErrNewerFormat):
		return nil, err
	case err != nil: // operations that depend on the owner check it again
		log.Warn("cannot mark the repository as owned by this installation", "repository", a.dir, "error", err)
	}
	a.keepReserve(ctx)
	return a, nil
}

// storage returns the repository for one call.
func (a *Archive) storage(ctx context.Context) *repository.Repository {
	return a.repo.Within(ctx, storagePatience)
}

// Pace limits the calls of all work that grows with the repository; see Repository.Paced.
//
// Preconditions: nobody uses a yet.
func (a *Archive) Pace(callsPerSecond int) { a.paced = a.repo.Paced(callsPerSecond) }

// IsPaced reports whether Pace has set a limit.
func (a *Archive) IsPaced() bool { return a.paced != a.repo }

// upkeep is like storage, for work that grows with the repository.
func (a *Archive) upkeep(ctx context.Context) *repository.Repository {
	return a.paced.Within(ctx, storagePatience)
}

// glance returns a context for a short read from the repository.
func (a *Archive) glance(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, glanceBudget,
		fault.New(fault.Unavailable, "the repository %s has not answered for %s", a.dir, glanceBudget))
}

// LastEpoch returns the newest epoch of a cluster that the repository knows.
func (a *Archive) LastEpoch(ctx context.Context, cluster string) (uint64, error) {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	last, err := a.storage(ctx).LastEpoch(ctx, cluster)
	if err != nil {
		return 0, fmt.Errorf("last epoch of cluster %s in the repository: %w", cluster, err)
	}
	return last, nil
}

// Clusters returns the clusters that have checkpoints.
func (a *Archive) Clusters(ctx context.Context) ([]string, error) {
	return a.storage(ctx).Clusters(ctx)
}

func open(ctx context.Context, cfg repository.Config) (*repository.Repository, error) {
	type opened struct {
		r   *repository.Repository
		err error
	}
	answer := make(chan opened, 1)
	go func() {
		r, err := repository.Open(ctx, cfg)
		if errors.Is(err, repository.ErrNotRepository) && !errors.Is(err, repository.ErrRecordLost) {
			err = fault.New(fault.NotFound, "%s is not a repository; mount its file system, or create one with fermata repo create %s", cfg.Dir, cfg.Dir)
		}
		answer <- opened{r, err}
	}()
	select {
	case o := <-answer:
		return o.r, o.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
