package repository_test

import (
	"context"
	"strings"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestSweep_ClaimAfterCondemning: a round claims old packs when a sweep is about to remove the first of them.
func TestSweep_ClaimAfterCondemning(t *testing.T) {
	fsys, writer, sweeper, before := twoProcesses(t)
	*before = func(op, name string) {
		if op == "remove" && strings.Contains(name, condemnedInfix) {
			*before = func(string, string) {}
			mustCheckpoint(t, writer, 2, guestImages(1))
		}
	}
	_, err := prune.Delete(t.Context(), sweeper, "web", 1)
	succeed(t, err)
	wantRestore(t, writer, 2, guestImages(1))
	_, err = prune.Sweep(t.Context(), sweeper)
	succeed(t, err)
	wantOnlyLiveFiles(t, writer, fsys)
}

// TestSweepBeside_CrashAnywhere: a round in flight relies on some packs of a deleted checkpoint, and claims them
// only while the sweep waits for it.
func TestSweepBeside_CrashAnywhere(t *testing.T) {
	part := map[string][]byte{"a": guestImages(1)["a"]}
	crashCase(t,
		func(r *repository.Repository) {
			mustCheckpoint(t, r, 1, guestImages(1))
			_, err := prune.Bury(t.Context(), r, "web", 1)
			succeed(t, err)
		},
		func(ctx context.Context, r *repository.Repository) error {
			if err := r.Refresh(ctx); err != nil {
				return err
			}
			_, err := prune.SweepBeside(ctx, r, func() func(context.Context) error {
				return func(ctx context.Context) error { return checkpoint(ctx, r, 2, part) }
			})
			return err
		},
		func(t *testing.T, r *repository.Repository, fsys *crashfs.FS, done bool) {
			outcome, err := r.Outcome(t.Context(), "web", 2)
			succeed(t, err)
			if !done && outcome == repository.OutcomeNone {
				succeed(t, r.Abort(t.Context(), "web", 2, "crashed"))
			}
			_, err = prune.Sweep(t.Context(), r)
			succeed(t, err)
			if done || outcome == repository.OutcomeCommitted {
				wantRestore(t, r, 2, part)
			}
			wantOnlyLiveFiles(t, r, fsys)
		})
}
