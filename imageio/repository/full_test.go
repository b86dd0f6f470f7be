package repository_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/vfs/mounttest"
	"fermata/protocol/mustrun"
)

// fullDisk returns a repository with five checkpoints on a file system of its own. fill uses up
// the remaining space.
func fullDisk(t *testing.T) (r *Repository, fill func()) {
	t.Helper()
	mustrun.Need(t, mustrun.FUSE) // includes root, who may mount
	dir := t.TempDir()
	mounttest.Mount(t, "tmpfs", dir, "size=12m")
	r = mustCreate(t, realConfig(filepath.Join(dir, "repository")))
	if err := r.KeepReserve(t.Context()); err != nil {
		t.Fatal(err)
	}
	for epoch := uint64(1); epoch <= 5; epoch++ {
		mustCheckpoint(t, r, epoch, map[string][]byte{"a": noise(epoch, 100*object.PageBytes)})
	}
	return r, func() {
		f, err := os.OpenFile(filepath.Join(dir, "filler"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for block := make([]byte, 4096); err == nil; {
			_, err = f.Write(block)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
	}
}

// noise returns bytes that cannot be compressed.
func noise(seed uint64, size int) []byte {
	b := make([]byte, size)
	rng := rand.New(rand.NewPCG(seed, 99))
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

// TestPrune_OnAFullFileSystem: operations that free space must not need any.
func TestPrune_OnAFullFileSystem(t *testing.T) {
	ctx := t.Context()
	r, fill := fullDisk(t)
	fill()
	if err := checkpoint(ctx, r, 6, map[string][]byte{"a": noise(6, 100*object.PageBytes)}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the file system is not full: %v", err)
	}
	report, err := planAndPrune(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 0.5})
	if err != nil || report.Deleted != 4 || report.FreedBytes < 4*100*object.PageBytes {
		t.Fatalf("prune on a full file system: %+v, %v; want 4 checkpoints deleted", report, err)
	}
	wantRestore(t, r, 5, map[string][]byte{"a": noise(5, 100*object.PageBytes)})
	// There is room for a checkpoint again. Deleting also works the next time that the file
	// system is full.
	mustCheckpoint(t, r, 7, map[string][]byte{"a": noise(7, 100*object.PageBytes)})
	for epoch := uint64(8); epoch < 10; epoch++ {
		if err := errors.Join(os.Remove(filepath.Join(filepath.Dir(r.Config().Dir), "filler")), r.KeepReserve(ctx)); err != nil {
			t.Fatal(err)
		}
		fill()
		if freed, err := prune.Delete(ctx, r, "web", epoch-1); err != nil || freed < 100*object.PageBytes {
			t.Fatalf("delete on a full file system: %d bytes, %v", freed, err)
		}
		mustCheckpoint(t, r, epoch, map[string][]byte{"a": noise(epoch, 100*object.PageBytes)})
	}
}

// TestPrune_SweepsFirstWithoutAReserve: without a reserve, a sweep of the packs of a failed
// round makes room for the tombstones.
func TestPrune_SweepsFirstWithoutAReserve(t *testing.T) {
	ctx := t.Context()
	r, fill := fullDisk(t)
	if err := os.Remove(filepath.Join(r.Config().Dir, "reserve")); err != nil {
		t.Fatal(err)
	}
	if _, err := write(ctx, r, 6, map[string][]byte{"a": noise(6, 50*object.PageBytes)}); err != nil {
		t.Fatal(err)
	}
	if err := r.Abort(ctx, "web", 6, "it failed"); err != nil {
		t.Fatal(err)
	}
	fill()
	report, err := planAndPrune(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}})
	if err != nil || report.Deleted != 4 {
		t.Fatalf("prune without a reserve: %+v, %v; want 4 checkpoints deleted", report, err)
	}
}

// TestHold_OnAFullFileSystem: a restart needs its hold most when somebody is about to prune.
func TestHold_OnAFullFileSystem(t *testing.T) {
	ctx := t.Context()
	r, fill := fullDisk(t)
	m, err := r.Manifest(ctx, "web", 1)
	if err != nil {
		t.Fatal(err)
	}
	fill()
	if err := r.Hold(ctx, m, 6); err != nil {
		t.Fatal(err)
	}
	if report, err := planAndPrune(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}}); err != nil || report.Deleted != 4 {
		t.Fatalf("prune: %+v, %v; want 4 checkpoints deleted", report, err)
	}
	if err := r.CheckReadable(ctx, m); err != nil {
		t.Errorf("read the checkpoint that is held: %v", err)
	}
}

func TestRecordDamage_OnAFullFileSystem(t *testing.T) {
	r, fill := fullDisk(t)
	fill()
	found := []catalog.Damage{{Object: "page", Reason: "wrong hash", Guests: []string{"a"}}}
	if err := r.RecordDamage(t.Context(), manifest.Round{Cluster: "web", Epoch: 5}, found, true); err != nil {
		t.Error(err)
	}
}
