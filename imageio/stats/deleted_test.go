package stats_test

import (
	"errors"
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/stats"
	"fermata/imageio/vfs/crashfs"
	"fermata/internal/packloss"
)

// TestOf_TellsADeleteFromDamage: the packs of an image and a checkpoint vanish after both have been listed.
func TestOf_TellsADeleteFromDamage(t *testing.T) {
	ctx, fsys := t.Context(), crashfs.New(1)
	whole, img := withImage(t, fsys)
	checkpoint := manifest.Round{Cluster: "web", Epoch: 1}
	must(t, whole.Commit(ctx, &manifest.Manifest{
		Cluster: "web", Epoch: 1, CreatedUnixNS: 1, Packs: img.Manifest.Packs, Guests: img.Manifest.Guests,
	}))
	count := func(meanwhile func()) *stats.Stats {
		t.Helper()
		r, err := repository.Open(ctx, repository.Config{FS: packloss.Of(fsys, meanwhile), Dir: "/repo", Patience: -1})
		must(t, err)
		s, err := stats.Of(ctx, r, func(int, int) {})
		must(t, err)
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
