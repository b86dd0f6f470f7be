package stats_test

import (
	"bytes"
	"errors"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/stats"
	"fermata/imageio/vfs/crashfs"
	"fermata/internal/packloss"
)

// TestOf_TellsADeleteFromDamage: the packs of an image and a checkpoint vanish after both have been listed.
func TestOf_TellsADeleteFromDamage(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const size = 1 << 20
	ctx, fsys := t.Context(), crashfs.New(1)
	whole, err := repository.Create(ctx, repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
	must(err)
	data := bytes.NewReader(bytes.Repeat([]byte("x"), size))
	disk := repository.SectionOf(data, 0, size, extent.Of(extent.Extent{Len: size}))
	img, err := baseimage.Add(ctx, whole, "base", disk, baseimage.AddOptions{})
	must(err)
	checkpoint := manifest.Round{Cluster: "web", Epoch: 1}
	must(whole.Commit(ctx, &manifest.Manifest{
		Cluster: "web", Epoch: 1, CreatedUnixNS: 1, Packs: img.Manifest.Packs, Guests: img.Manifest.Guests,
	}))
	count := func(meanwhile func()) *stats.Stats {
		t.Helper()
		r, err := repository.Open(ctx, repository.Config{FS: packloss.Of(fsys, meanwhile), Dir: "/repo", Patience: -1})
		must(err)
		s, err := stats.Of(ctx, r, func(int, int) {})
		must(err)
		return s
	}

	s := count(func() {})
	if len(s.Images) != 1 || !errors.Is(s.Images[0].Err, repository.ErrCorrupt) ||
		len(s.Checkpoints) != 1 || !errors.Is(s.Checkpoints[0].Err, repository.ErrCorrupt) {
		t.Errorf("without their pack: %+v, want both as damaged", s)
	}
	s = count(func() {
		if err := errors.Join(whole.Bury(ctx, img.Manifest.Round()), whole.Bury(ctx, checkpoint)); err != nil {
			t.Error(err)
		}
	})
	if len(s.Images)+len(s.Checkpoints) > 0 {
		t.Errorf("after they were deleted: %+v, want neither", s)
	}
}
