package repository_test

import (
	"fmt"
	"path/filepath"
	"sync/atomic"
	"testing"

	"fermata/imageio/index"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
)

func TestRefresh_StopsReadingWhenTheIndexIsFull(t *testing.T) {
	fsys := &countingFS{FS: newCrashFS(t, 1), suffix: packSuffix}
	images := map[string][]byte{"a": noise(1, 1000*object.PageBytes)}
	packs := len(mustCheckpoint(t, mustCreate(t, smallConfig(fsys)), 1, images).Packs)
	cfg := smallConfig(fsys)
	cfg.IndexBytes = 40 * index.ObjectBytes
	fsys.opened.Store(0)
	succeed(t, mustOpen(t, cfg, 7).Refresh(t.Context()))
	if n := fsys.opened.Load(); n > 40 {
		t.Errorf("%d of %d packs were opened for an index that holds ten", n, packs)
	}
}

// TestRefreshFor_PrefersTheClustersPacks: a cluster comes to a node whose index is full of other packs.
func TestRefreshFor_PrefersTheClustersPacks(t *testing.T) {
	fsys := newCrashFS(t, 1)
	first := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, first, 1, map[string][]byte{"a": noise(1, 500*object.PageBytes)})
	images := map[string][]byte{"a": noise(2, 40*object.PageBytes)}
	mustCheckpoint(t, first, 2, images)
	cfg := smallConfig(fsys)
	cfg.IndexBytes = 60 * index.ObjectBytes
	r := mustOpen(t, cfg, 7)
	succeed(t, r.RefreshFor(t.Context(), manifest.Round{Cluster: "web", Epoch: 30}))
	if stored := mustCheckpoint(t, r, 30, images).Stats.StoredBytes; stored > 0 {
		t.Errorf("%d bytes of the previous checkpoint were stored again", stored)
	}
}

// crowdedFS adds so many files to each directory of packs that a repository is large. It counts the listings.
type crowdedFS struct {
	vfs.FS
	listed atomic.Int64
}

func (c *crowdedFS) List(dir string) ([]string, error) {
	names, err := c.FS.List(dir)
	if filepath.Base(filepath.Dir(dir)) == "packs" {
		c.listed.Add(1)
		for i := range 10_000 {
			names = append(names, fmt.Sprintf("%s%030x.pack.damaged", filepath.Base(dir), i))
		}
	}
	return names, err
}

func TestRefreshFor_ListsAPartOfALargeRepository(t *testing.T) {
	ctx, fsys := t.Context(), newCrashFS(t, 1)
	first := mustCheckpoint(t, mustCreate(t, smallConfig(fsys)), 1, guestImages(1))
	crowded := &crowdedFS{FS: fsys}
	cfg := smallConfig(crowded)
	cfg.Random = nil
	r, err := repository.Open(ctx, cfg)
	succeed(t, err)
	succeed(t, r.RefreshFor(ctx, manifest.Round{Cluster: "web", Epoch: 2}))
	if n := crowded.listed.Load(); n > 2 {
		t.Errorf("%d directories of packs were listed", n)
	}
	if stored := mustCheckpoint(t, r, 2, guestImages(1)).Stats.StoredBytes; stored > 0 {
		t.Errorf("%d bytes of the previous checkpoint were stored again", stored)
	}
	succeed(t, r.Packs.MarkDamaged(packIDs(t, first)[0]))
	succeed(t, r.RefreshFor(ctx, manifest.Round{Cluster: "web", Epoch: 3}))
	if mustCheckpoint(t, r, 3, guestImages(1)).Stats.StoredBytes == 0 {
		t.Error("a checkpoint relies on a damaged pack")
	}
}
