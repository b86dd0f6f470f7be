package repository_test

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/transfer"
	"fermata/imageio/vfs/crashfs"
)

func exported(t *testing.T, r *repository.Repository, epoch uint64) []byte {
	t.Helper()
	var stream bytes.Buffer
	succeed(t, transfer.Export(t.Context(), r, "web", epoch, &stream, transfer.ExportOptions{Plain: true}))
	return stream.Bytes()
}

func importing(ctx context.Context, r *repository.Repository, stream []byte) (transfer.CopyReport, error) {
	_, report, err := transfer.Import(ctx, r, bytes.NewReader(stream), transfer.ImportOptions{})
	return report, err
}

func wantNoDamage(t *testing.T, r *repository.Repository) {
	t.Helper()
	report, err := scrub.Check(t.Context(), r, scrub.CheckOptions{ReadData: true})
	if err != nil || len(report.Damage) > 0 {
		t.Fatalf("check: %+v, %v; want no damage", report.Damage, err)
	}
}

func outcomeFile(epoch uint64) string {
	return filepath.Join(testDir, "clusters", "web", fmt.Sprintf("%020d%s", epoch, outcomeSuffix))
}

func TestImport_RestoresItsOwnRepository(t *testing.T) {
	type harm func(t *testing.T, r *repository.Repository, fsys *crashfs.FS, pack string)
	deleted := func(t *testing.T, r *repository.Repository, _ *crashfs.FS, _ string) {
		abortOdd(t, r, "web", 64) // so that the sweep summarises the tombstone
		_, err := prune.Delete(t.Context(), r, "web", 2)
		succeed(t, err)
	}
	for name, do := range map[string]harm{
		"damaged pack": func(t *testing.T, _ *repository.Repository, fsys *crashfs.FS, pack string) {
			succeed(t, fsys.FlipByte(pack, 400, 1))
		},
		"missing pack": func(t *testing.T, _ *repository.Repository, fsys *crashfs.FS, pack string) {
			succeed(t, fsys.Remove(pack))
		},
		"damaged manifest": func(t *testing.T, _ *repository.Repository, fsys *crashfs.FS, _ string) {
			succeed(t, fsys.FlipByte(outcomeFile(2), 40, 1))
		},
		"deleted": deleted,
		"tombstone purged": func(t *testing.T, r *repository.Repository, fsys *crashfs.FS, pack string) {
			deleted(t, r, fsys, pack)
			succeed(t, fsys.Remove(outcomeFile(2)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			fsys := newCrashFS(t, 1)
			r := mustCreate(t, smallConfig(fsys))
			id := mustCheckpoint(t, r, 2, guestImages(1)).Packs[0]
			stream := exported(t, r, 2)
			do(t, r, fsys, filepath.Join(testDir, "packs", id[:2], id+packSuffix))
			r = mustOpen(t, smallConfig(fsys), 2)
			if report, err := importing(t.Context(), r, stream); err != nil || report.Present {
				t.Fatalf("import: %+v, %v; want that it stores the checkpoint", report, err)
			}
			_, err := prune.Sweep(t.Context(), r)
			succeed(t, err)
			wantRestore(t, r, 2, guestImages(1))
			wantNoDamage(t, r)
			entries, err := r.Checkpoints(t.Context(), "web")
			if err != nil || len(entries) != 1 || !entries[0].Intact() {
				t.Errorf("checkpoints: %+v, %v; want one that is intact", entries, err)
			}
			if images, err := baseimage.List(t.Context(), r); err != nil || len(images) > 0 {
				t.Errorf("images: %+v, %v; want none", images, err)
			}
			if report, err := importing(t.Context(), r, stream); err != nil || !report.Present {
				t.Errorf("second import: %+v, %v; want that it is present", report, err)
			}
		})
	}
}

// TestCopy_RepairsForOtherCheckpoints: after one checkpoint has been copied back, a repair has its pages.
func TestCopy_RepairsForOtherCheckpoints(t *testing.T) {
	ctx, fsys := t.Context(), newCrashFS(t, 1)
	r, backup := mustCreate(t, smallConfig(fsys)), mustCreate(t, otherConfig(newCrashFS(t, 2)))
	id := mustCheckpoint(t, r, 1, guestImages(1)).Packs[0]
	mustCheckpoint(t, r, 2, guestImages(1))
	_, err := transfer.Copy(ctx, r, backup, "web", 2, quiet)
	succeed(t, err)
	succeed(t, fsys.FlipByte(filepath.Join(testDir, "packs", id[:2], id+packSuffix), 400, 1))
	if report, err := transfer.CopyVerified(ctx, backup, r, "web", 2, quiet); err != nil || !report.Replaced {
		t.Fatalf("copy: %+v, %v; want that it replaces the checkpoint", report, err)
	}
	_, err = scrub.Repair(ctx, r, nil)
	succeed(t, err)
	wantNoDamage(t, r)
	wantRestore(t, r, 1, guestImages(1))
}

// deletedAndExported returns the export of checkpoint 1, which it takes and deletes. Its packs are not swept.
func deletedAndExported(t *testing.T, r *repository.Repository) []byte {
	t.Helper()
	mustCheckpoint(t, r, 1, guestImages(1))
	stream := exported(t, r, 1)
	_, err := prune.Bury(t.Context(), r, "web", 1)
	succeed(t, err)
	return stream
}

func TestReinstate_CrashAnywhere(t *testing.T) {
	var stream []byte
	crashCase(t,
		func(r *repository.Repository) { stream = deletedAndExported(t, r) },
		func(ctx context.Context, r *repository.Repository) error {
			_, err := importing(ctx, r, stream)
			return err
		},
		func(t *testing.T, r *repository.Repository, _ *crashfs.FS, done bool) {
			_, err := prune.Sweep(t.Context(), r)
			succeed(t, err)
			if outcome, _ := r.Outcome(t.Context(), "web", 1); done || outcome != repository.OutcomeDeleted {
				wantRestore(t, r, 1, guestImages(1))
			}
			_, err = importing(t.Context(), r, stream)
			succeed(t, err)
			wantRestore(t, r, 1, guestImages(1))
			_, err = prune.Delete(t.Context(), r, "web", 1)
			succeed(t, err)
			if files, err := r.Packs.List(t.Context()); err != nil || len(files) > 0 {
				t.Errorf("after the deletion, %d files of packs are left (%v)", len(files), err)
			}
		})
}

// listingFS calls before ahead of each listing outside the store of packs.
type listingFS struct {
	*crashfs.FS
	before func()
}

func (l *listingFS) List(name string) ([]string, error) {
	if !strings.Contains(name, "packs/") {
		l.before()
	}
	return l.FS.List(name)
}

// TestReinstate_BesideASweep imports at each step of a sweep, which may have seen the tombstone.
func TestReinstate_BesideASweep(t *testing.T) {
	for at, reached := 0, true; reached; at++ {
		fsys := newCrashFS(t, 1)
		r := mustCreate(t, smallConfig(fsys))
		stream := deletedAndExported(t, r)
		stepping := &listingFS{FS: fsys, before: func() {}}
		sweeper, step := mustOpen(t, smallConfig(stepping), 2), 0
		reached = false
		stepping.before = func() {
			if step++; step > at && !reached {
				reached = true
				_, err := importing(t.Context(), r, stream)
				succeed(t, err)
			}
		}
		_, err := prune.Sweep(t.Context(), sweeper)
		succeed(t, err)
		if reached {
			wantRestore(t, r, 1, guestImages(1))
		}
	}
}
