package repository_test

import (
	"context"
	"sync/atomic"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/vfs"
)

// lookingFS calls before ahead of each look at a file.
type lookingFS struct {
	vfs.FS
	before func()
}

func (f lookingFS) Open(name string) (vfs.File, error) {
	f.before()
	return f.FS.Open(name)
}

func (f lookingFS) Stat(name string) (vfs.Info, error) {
	f.before()
	return f.FS.Stat(name)
}

// everyLook is everyStep for the operations that change nothing.
func everyLook(t *testing.T, do, beside func(context.Context, *repository.Repository) error) {
	t.Helper()
	for k := int64(1); ; k++ {
		fsys := newCrashFS(t, 1)
		other := mustCreate(t, smallConfig(fsys))
		fiveGenerations(t, other)
		var looks atomic.Int64
		var armed atomic.Bool
		r := mustOpen(t, smallConfig(lookingFS{fsys, func() {
			if armed.Load() && looks.Add(1) == k {
				if err := beside(t.Context(), other); err != nil {
					t.Errorf("the other process, at look %d: %v", k, err)
				}
			}
		}}), 5)
		armed.Store(true)
		if err := do(t.Context(), r); err != nil {
			t.Errorf("with another process at look %d: %v", k, err)
		}
		wantLastTwo(t, other)
		if looks.Load() < k {
			if k == 1 {
				t.Error("the operation has looked at no file")
			}
			return
		}
	}
}

func deleteOldest(ctx context.Context, r *repository.Repository) error {
	for epoch := uint64(1); epoch <= 3; epoch++ {
		if _, err := prune.Delete(ctx, r, "web", epoch); err != nil {
			return err
		}
	}
	return nil
}

func TestPrune_ReadsBesideADelete(t *testing.T) { everyLook(t, pruneToTwo, deleteOldest) }

func TestDelete_ReadsBesideAPrune(t *testing.T) { everyLook(t, deleteOldest, pruneToTwo) }

func TestCheck_ReadsBesideAPrune(t *testing.T) {
	everyLook(t, func(ctx context.Context, r *repository.Repository) error {
		report, err := scrub.Check(ctx, r, scrub.CheckOptions{})
		if len(report.Damage) > 0 {
			t.Errorf("damage %+v", report.Damage)
		}
		return err
	}, pruneToTwo)
}
