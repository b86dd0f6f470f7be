package repository_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// What file systems refuse over a quota. CephFS's FUSE client also refuses links.
var (
	noBytes = []string{"write"}
	noFiles = []string{"write", "create", "mkdir"}
	noNames = []string{"write", "create", "mkdir", "link"}
)

func exceedQuota(fsys *crashfs.FS, refused []string) {
	fsys.Inject(func(op crashfs.Op) error {
		if slices.Contains(refused, op.Kind) && (op.Kind != "mkdir" || !strings.HasSuffix(op.Name, "/web")) {
			return syscall.EDQUOT
		}
		return nil
	})
}

func distinct(epoch uint64) map[string][]byte {
	return map[string][]byte{"a": noise(epoch, 6*object.PageBytes)}
}

// threeAndARound has checkpoints 1 to 3, and returns the manifest of round 4, which has no outcome.
func threeAndARound(t *testing.T, r *repository.Repository) *manifest.Manifest {
	t.Helper()
	for epoch := uint64(1); epoch <= 3; epoch++ {
		mustCheckpoint(t, r, epoch, distinct(epoch))
	}
	m, err := write(t.Context(), r, 4, distinct(4))
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// wantCompleted checks that a sweep with room leaves only what all releases know.
func wantCompleted(t *testing.T, r *repository.Repository, fsys *crashfs.FS) {
	t.Helper()
	fsys.Inject(nil)
	if report, err := prune.Sweep(t.Context(), r); err != nil || report.Bare {
		t.Fatalf("%+v, %v", report, err)
	}
	wantOnlyLiveFiles(t, r, fsys)
	for _, path := range allFiles(t, fsys, testDir+"/clusters") {
		if info, _ := fsys.Stat(path); info.Size < 50 || info.Links != 1 {
			t.Errorf("%s is not a whole record: %+v", path, info)
		}
	}
}

func TestQuota_PruneFreesSpace(t *testing.T) {
	for i, refused := range [][]string{noBytes, noFiles, noNames, noNames} {
		t.Run(fmt.Sprint(refused), func(t *testing.T) {
			fsys := newCrashFS(t, 1)
			r := mustCreate(t, crashConfig(t, fsys, uint64(i)))
			late := threeAndARound(t, r)
			first, _ := r.Manifest(t.Context(), "web", 1)
			exceedQuota(fsys, refused)
			report, err := planAndPrune(t.Context(), r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
			if err != nil || report.Deleted != 2 || report.FreedBytes < 12*object.PageBytes {
				t.Fatalf("%+v, %v", report, err)
			}
			wantOutcome(t, r, 1, repository.OutcomeDeleted)
			wantRestore(t, r, 3, distinct(3))
			fsys.Inject(nil)
			if err := r.Commit(t.Context(), first); !errors.Is(err, repository.ErrOutcomeDecided) {
				t.Errorf("the epoch can be used again: %v", err)
			}
			if err := r.Commit(t.Context(), late); err != nil {
				t.Errorf("the round in flight: %v", err)
			}
			wantCompleted(t, r, fsys)
			wantOutcome(t, r, 1, repository.OutcomeDeleted)
		})
	}
}

func TestQuota_AbortFreesSpace(t *testing.T) {
	for i, refused := range [][]string{noBytes, noFiles, noBytes, noFiles} {
		t.Run(fmt.Sprint(refused), func(t *testing.T) {
			ctx, fsys := t.Context(), newCrashFS(t, 1)
			r := mustCreate(t, crashConfig(t, fsys, uint64(i/2)))
			late := threeAndARound(t, r)
			exceedQuota(fsys, refused)
			if err := errors.Join(r.Abort(ctx, "web", 4, "full"), r.Abort(ctx, "web", 4, "again")); err != nil {
				t.Fatal(err)
			}
			if report, err := prune.Sweep(ctx, r); err != nil || report.FreedBytes < 6*object.PageBytes || !report.Bare {
				t.Fatalf("%+v, %v", report, err)
			}
			wantRestore(t, r, 1, distinct(1)) // whose file the round may have borrowed
			if _, err := prune.Delete(ctx, r, "web", 1); err != nil {
				t.Fatal(err)
			}
			fsys.Inject(nil)
			if err := r.Commit(ctx, late); !errors.Is(err, repository.ErrOutcomeDecided) {
				t.Errorf("a late commit: %v", err)
			}
			wantOutcome(t, r, 4, repository.OutcomeAborted)
			wantCompleted(t, r, fsys)
			wantOutcome(t, r, 4, repository.OutcomeAborted)
			wantOutcome(t, r, 1, repository.OutcomeDeleted)
		})
	}
}

func TestQuota_AbortLosesToACommit(t *testing.T) {
	fsys := newCrashFS(t, 1)
	other := mustCreate(t, smallConfig(fsys))
	late := threeAndARound(t, other)
	r := mustOpen(t, smallConfig(vfs.Around(fsys, func(name string, call func() error) error {
		if strings.HasSuffix(name, ".aborted") && late != nil {
			fsys.Inject(nil)
			if err := other.Commit(t.Context(), late); err != nil {
				t.Error(err)
			}
			late = nil
		}
		return call()
	})), 1)
	exceedQuota(fsys, noBytes)
	if err := r.Abort(t.Context(), "web", 4, "full"); !errors.Is(err, repository.ErrOutcomeDecided) {
		t.Errorf("the abort: %v", err)
	}
	wantRestore(t, r, 4, distinct(4))
	wantOnlyLiveFiles(t, r, fsys)
}

func TestQuota_ImagesAreRemoved(t *testing.T) {
	ctx, fsys := t.Context(), newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	for i, name := range []string{"whole", "unfinished"} {
		disk := noiseSource(uint64(i), 20*object.PageBytes)
		stop := func() error { return []error{nil, context.Canceled}[i] }
		if _, err := baseimage.Add(ctx, r, name, disk, baseimage.AddOptions{Check: stop}); !errors.Is(err, stop()) {
			t.Fatal(err)
		}
	}
	exceedQuota(fsys, noBytes)
	for _, name := range []string{"whole", "unfinished"} {
		if freed, err := baseimage.Remove(ctx, r, name); err != nil || freed < 4*object.PageBytes {
			t.Errorf("%s: freed %d bytes, %v", name, freed, err)
		}
	}
	if left, err := baseimage.List(ctx, r); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestQuota_SparesABackupOfHardLinks(t *testing.T) {
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, distinct(1))
	if err := fsys.Link(allFiles(t, fsys, testDir+"/clusters")[0], testDir+"/clusters/web/backup"); err != nil {
		t.Fatal(err)
	}
	exceedQuota(fsys, noBytes)
	if _, err := prune.Delete(t.Context(), r, "web", 1); err == nil || !strings.Contains(err.Error(), "hard links") {
		t.Errorf("got %v", err)
	}
	wantRestore(t, r, 1, distinct(1))
}

func TestQuota_SparesABackupAfterAnAbort(t *testing.T) {
	for _, refused := range [][]string{noBytes, noFiles} {
		ctx, fsys := t.Context(), newCrashFS(t, 1)
		r := mustCreate(t, smallConfig(fsys))
		threeAndARound(t, r)
		outcomes := allFiles(t, fsys, testDir+"/clusters")
		for _, path := range outcomes {
			must(t, fsys.Link(path, path+".backup"))
		}
		exceedQuota(fsys, refused)
		must(t, r.Abort(ctx, "web", 4, "full"))
		for epoch := uint64(1); epoch <= 3; epoch++ {
			if _, err := prune.Delete(ctx, r, "web", epoch); err == nil || !strings.Contains(err.Error(), "hard links") {
				t.Errorf("without %v, checkpoint %d: got %v", refused, epoch, err)
			}
		}
		for _, path := range outcomes {
			if info, err := fsys.Stat(path + ".backup"); err != nil || info.Size < 50 {
				t.Errorf("without %v, the backup of %s has %d bytes: %v", refused, path, info.Size, err)
			}
		}
	}
}

func TestQuota_OtherShortOutcomesAreDamage(t *testing.T) {
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, distinct(1))
	for _, size := range []int64{14, 12, 0} {
		if err := fsys.Truncate(allFiles(t, fsys, testDir+"/clusters")[0], size); err != nil {
			t.Fatal(err)
		}
		if _, err := prune.Sweep(t.Context(), r); !errors.Is(err, repository.ErrCorrupt) {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

func TestQuota_CrashAnywhere(t *testing.T) {
	for at, done := 0, false; !done; at++ {
		seed := uint64(at % 12)
		fsys := newCrashFS(t, seed)
		r := mustCreate(t, crashConfig(t, fsys, seed))
		threeAndARound(t, r)
		exceedQuota(fsys, [][]string{noBytes, noFiles}[at/2%2])
		fsys.CrashAfter(at)
		abortErr := r.Abort(t.Context(), "web", 4, "full")
		_, deleteErr := prune.Bury(t.Context(), r, "web", 1)
		fsys.Inject(nil)
		_, err := prune.Sweep(t.Context(), r)
		done = err == nil && !fsys.Crashed()
		r, fsys = reopen(t, fsys, seed)
		if abortErr == nil {
			wantOutcome(t, r, 4, repository.OutcomeAborted)
		}
		if outcome, _ := r.Outcome(t.Context(), "web", 1); outcome != repository.OutcomeDeleted {
			if wantRestore(t, r, 1, distinct(1)); deleteErr == nil {
				t.Errorf("crash at %d: the deletion was lost", at)
			}
		}
		if err := r.Abort(t.Context(), "web", 4, "crash"); err != nil {
			t.Fatalf("crash at %d: %v", at, err)
		}
		wantRestore(t, r, 2, distinct(2))
		wantCompleted(t, r, fsys)
	}
}
