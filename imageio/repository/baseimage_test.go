package repository_test

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/transfer"
	"fermata/imageio/vfs/crashfs"
)

func goldenDisk(seed uint64) []byte { return noise(seed, 7*object.PageBytes) }

// addGolden adds the image "golden". It calls meanwhile, unless that is nil, before the commit.
func addGolden(ctx context.Context, r *Repository, data []byte, meanwhile func() error) error {
	all := extent.Extent{Len: int64(len(data))}
	_, err := baseimage.Add(ctx, r, "golden", SectionOf(bytes.NewReader(data), 0, all.Len, extent.Of(all)), baseimage.AddOptions{Check: meanwhile})
	return err
}

func removeGolden(ctx context.Context, r *Repository) error {
	_, err := baseimage.Remove(ctx, r, "golden")
	return err
}

func wantGoldenDisk(t *testing.T, r *Repository, want []byte) {
	t.Helper()
	img, err := baseimage.Find(t.Context(), r, "golden")
	if err != nil {
		t.Fatal(err)
	}
	wantInSteps(t, openFirst(t, r, img.Manifest), want, 1<<16)
}

func wantIs(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%v, want %v", err, want)
	}
}

// After a crash there is the whole image or none, and removing it frees everything.
func TestBaseImage_CrashAnywhere(t *testing.T) {
	crashCase(t, func(*Repository) {},
		func(ctx context.Context, r *Repository) error { return addGolden(ctx, r, goldenDisk(1), nil) },
		func(t *testing.T, r *Repository, fsys *crashfs.FS, done bool) {
			entries, err := baseimage.List(t.Context(), r)
			wantIs(t, err, nil)
			if done || len(entries) > 0 && !errors.Is(entries[0].Err, baseimage.ErrUnfinished) {
				wantGoldenDisk(t, r, goldenDisk(1))
			}
			if len(entries) > 0 {
				wantIs(t, removeGolden(t.Context(), r), nil)
			}
			wantOnlyLiveFiles(t, r, fsys)
			wantIs(t, addGolden(t.Context(), r, goldenDisk(2), nil), nil)
			wantGoldenDisk(t, r, goldenDisk(2))
		})
}

func TestBaseImage_ResumesAfterAnInterruption(t *testing.T) {
	ctx, r, disk := t.Context(), mustCreate(t, smallConfig(newCrashFS(t, 1))), goldenDisk(1)
	wantIs(t, addGolden(ctx, r, disk, func() error { return context.Canceled }), context.Canceled)
	if report, err := prune.Sweep(ctx, r); err != nil || len(report.InFlight) != 1 || !report.InFlight[0].Copied {
		t.Fatalf("%+v, %v; want a round that coordinators leave alone", report, err)
	}
	wantIs(t, addGolden(ctx, r, disk, nil), nil)
	if img, err := baseimage.Find(ctx, r, "golden"); err != nil || img.Manifest.Stats.NewBytes >= uint64(len(disk)) {
		t.Errorf("%+v, %v; want a part of the data reused", img, err)
	}
	wantGoldenDisk(t, r, disk)
}

func TestBaseImage_TheFirstOutcomeWins(t *testing.T) {
	ctx, fsys := t.Context(), newCrashFS(t, 1)
	r, other := mustCreate(t, smallConfig(fsys)), mustOpen(t, smallConfig(fsys), 2)
	wantIs(t, addGolden(ctx, r, goldenDisk(1), func() error { return removeGolden(ctx, other) }), ErrNotFound)
	wantIs(t, addGolden(ctx, r, goldenDisk(1), func() error { return addGolden(ctx, other, goldenDisk(2), nil) }), baseimage.ErrExists)
	wantIs(t, addGolden(ctx, r, goldenDisk(3), nil), baseimage.ErrExists)
	wantGoldenDisk(t, r, goldenDisk(2))
	wantIs(t, removeGolden(ctx, r), nil)
	wantIs(t, removeGolden(ctx, r), ErrNotFound)
	wantOnlyLiveFiles(t, r, fsys)
}

func TestBaseImage_SurvivesPruning(t *testing.T) {
	r := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	mustCheckpoint(t, r, 1, map[string][]byte{"a": goldenDisk(1)})
	disk := goldenDisk(1)[object.PageBytes:] // in the packs of that checkpoint
	wantIs(t, addGolden(t.Context(), r, disk, nil), nil)
	mustCheckpoint(t, r, 2, guestImages(1))
	compactAll(t, r)
	wantGoldenDisk(t, r, disk)
}

func TestBaseImage_CannotBeImportedAsACheckpoint(t *testing.T) {
	from, to := mustCreate(t, smallConfig(newCrashFS(t, 1))), mustCreate(t, smallConfig(newCrashFS(t, 1)))
	wantIs(t, addGolden(t.Context(), from, goldenDisk(1), nil), nil)
	var file bytes.Buffer
	wantIs(t, transfer.Export(t.Context(), from, "-golden", 1, &file, transfer.ExportOptions{}), nil)
	_, _, err := transfer.Import(t.Context(), to, &file, transfer.ImportOptions{})
	wantIs(t, err, ErrCorrupt)
}
