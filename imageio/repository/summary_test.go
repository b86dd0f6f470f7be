package repository_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// countingFS counts how often files with a suffix are opened.
type countingFS struct {
	vfs.FS
	suffix string
	opened atomic.Int64
}

func (c *countingFS) Open(name string) (vfs.File, error) {
	if strings.HasSuffix(name, c.suffix) {
		c.opened.Add(1)
	}
	return c.FS.Open(name)
}

// abortOdd aborts the first n odd epochs of a cluster.
func abortOdd(t *testing.T, r *repository.Repository, cluster string, n uint64) {
	t.Helper()
	for i := range n {
		succeed(t, r.Abort(t.Context(), cluster, 2*i+1, "test"))
	}
}

func TestSweep_ReadsOldTombstonesOnlyOnce(t *testing.T) {
	fsys := &countingFS{FS: newCrashFS(t, 1), suffix: outcomeSuffix}
	r := mustCreate(t, smallConfig(fsys))
	for job := range 50 {
		abortOdd(t, r, fmt.Sprint("job-1000-", job), 3)
	}
	abortOdd(t, r, "web", 100)
	mustCheckpoint(t, r, 100, guestImages(1))
	_, err := prune.Sweep(t.Context(), r)
	succeed(t, err)

	fsys.opened.Store(0)
	plan, err := prune.NewPlan(t.Context(), mustOpen(t, smallConfig(fsys), 2), prune.Options{CompactBelow: 0.5})
	succeed(t, err)
	_, err = plan.Execute(t.Context())
	succeed(t, err)
	if n := fsys.opened.Load(); n > 10 {
		t.Errorf("a prune has opened %d outcomes of a repository with one checkpoint", n)
	}
	if err := checkpoint(t.Context(), r, 7, guestImages(2)); !errors.Is(err, repository.ErrOutcomeDecided) {
		t.Errorf("late commit of an aborted round: %v, want %v", err, repository.ErrOutcomeDecided)
	}
	// Committing does not look at summaries, as in programs that do not know them.
	mustCheckpoint(t, mustOpen(t, smallConfig(fsys), 3), 8, guestImages(3))
	_, err = prune.Sweep(t.Context(), r)
	succeed(t, err)
	wantRestore(t, r, 8, guestImages(3))
	wantRestore(t, r, 100, guestImages(1))
}

// TestSummary_CrashAnywhere: no crash leaves a summary that hides a checkpoint.
func TestSummary_CrashAnywhere(t *testing.T) {
	crashCase(t,
		func(r *repository.Repository) {
			abortOdd(t, r, "web", 64)
			mustCheckpoint(t, r, 10, map[string][]byte{"a": {1}})
			mustCheckpoint(t, r, 20, map[string][]byte{"a": {2}})
		},
		func(ctx context.Context, r *repository.Repository) error {
			_, err := prune.Delete(ctx, r, "web", 10)
			return err
		},
		func(t *testing.T, r *repository.Repository, _ *crashfs.FS, _ bool) {
			_, err := prune.Sweep(t.Context(), r)
			succeed(t, err)
			wantRestore(t, r, 20, map[string][]byte{"a": {2}})
			if outcome, _ := r.Outcome(t.Context(), "web", 10); outcome != repository.OutcomeDeleted {
				wantRestore(t, r, 10, map[string][]byte{"a": {1}})
			}
		})
}
