package repository_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// tallyFS counts the names that listings of clusters and claims return.
type tallyFS struct {
	vfs.FS
	names atomic.Int64
}

func (l *tallyFS) List(dir string) ([]string, error) {
	names, err := l.FS.List(dir)
	if !strings.Contains(dir, "packs") {
		l.names.Add(int64(len(names)))
	}
	return names, err
}

func forget(ctx context.Context, r *repository.Repository, before time.Time) (prune.Report, error) {
	isJob := func(cluster string) bool { return strings.HasPrefix(cluster, "job-") }
	plan, err := prune.NewPlan(ctx, r, prune.Options{ForgetBefore: before, Passing: isJob})
	if err != nil {
		return prune.Report{}, err
	}
	return plan.Execute(ctx)
}

func TestForget_LeavesNoCostOfDeletedCheckpoints(t *testing.T) {
	ctx, fsys := t.Context(), &tallyFS{FS: vfs.OS{}}
	cfg := smallConfig(fsys)
	cfg.Dir = t.TempDir()
	r := mustCreate(t, cfg)
	for job := range 10 {
		abortOdd(t, r, fmt.Sprint("job-1000-", job), 2)
	}
	abortOdd(t, r, "web", 50)
	images := map[string][]byte{"a": {1}}
	mustCheckpoint(t, r, 10, images)
	mustCheckpoint(t, r, 20, images) // its pages are in a pack of round 10
	_, err := prune.Delete(ctx, r, "web", 10)
	succeed(t, err)

	if report, err := forget(ctx, r, time.Now().Add(-time.Hour)); err != nil || report.Forgotten > 0 {
		t.Fatalf("%d young tombstones were removed (%v)", report.Forgotten, err)
	}
	if report, err := forget(ctx, r, time.Now().Add(time.Hour)); err != nil || report.Forgotten != 20+49 {
		t.Fatalf("%d tombstones were removed (%v), want all but web@10 and the last of web", report.Forgotten, err)
	}
	fsys.names.Store(0)
	_, err = prune.Sweep(ctx, r)
	if n := fsys.names.Load(); err != nil || n > 20 {
		t.Errorf("a sweep has listed %d names (%v)", n, err)
	}
	if clusters, err := r.Clusters(ctx); err != nil || !slices.Equal(clusters, []string{"web"}) {
		t.Errorf("clusters %v (%v), want only web", clusters, err)
	}
	if last, err := r.LastEpoch(ctx, "web"); last != 99 {
		t.Errorf("last epoch %d (%v), want 99", last, err)
	}
	wantRestore(t, r, 20, images)
	_, deleteErr := prune.Delete(ctx, r, "web", 20)
	files, err := r.Packs.List(ctx)
	if err := errors.Join(deleteErr, err); err != nil || len(files) > 0 {
		t.Errorf("%d packs are left without a checkpoint (%v)", len(files), err)
	}
}

func TestForget_CrashAnywhere(t *testing.T) {
	images := map[string][]byte{"a": {2}}
	crashCase(t,
		func(r *repository.Repository) {
			abortOdd(t, r, "job-1000-1", 2)
			abortOdd(t, r, "web", 3)
			mustCheckpoint(t, r, 2, images)
		},
		func(ctx context.Context, r *repository.Repository) error {
			_, err := forget(ctx, r, time.Now().Add(time.Hour))
			return err
		},
		func(t *testing.T, r *repository.Repository, _ *crashfs.FS, _ bool) {
			_, err := forget(t.Context(), r, time.Now().Add(time.Hour))
			succeed(t, err)
			wantRestore(t, r, 2, images)
			last, _ := r.LastEpoch(t.Context(), "web")
			if clusters, _ := r.Clusters(t.Context()); last != 5 || len(clusters) != 1 {
				t.Errorf("clusters %v, and the last epoch of web is %d, want only web and 5", clusters, last)
			}
		})
}
