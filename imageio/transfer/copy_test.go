package transfer

import (
	"bytes"
	"errors"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
	"fermata/internal/packloss"
)

// TestCopyImage_TellsARemovalFromDamage: the name has another epoch in the destination.
func TestCopyImage_TellsARemovalFromDamage(t *testing.T) {
	const size = 1 << 20
	ctx, fsys, to := t.Context(), crashfs.New(1), newRepository(t)
	whole, err := repository.Create(ctx, repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
	must(t, err)
	add := func(r *repository.Repository, seed byte) {
		disk := repository.SectionOf(bytes.NewReader(noise(seed, size)), 0, size, extent.Of(extent.Extent{Len: size}))
		_, err := baseimage.Add(ctx, r, "base", disk, baseimage.AddOptions{})
		must(t, err)
	}
	remove := func(r *repository.Repository) {
		if _, err := baseimage.Remove(ctx, r, "base"); err != nil {
			t.Error(err)
		}
	}
	add(whole, 1)
	add(to, 2)
	remove(to)
	copyImage := func(meanwhile func()) error {
		from, err := repository.Open(ctx, repository.Config{FS: packloss.Of(fsys, meanwhile), Dir: "/repo", Patience: -1})
		must(t, err)
		_, err = CopyImage(ctx, from, to, "base", func(int64, int64) {})
		return err
	}

	if err := copyImage(func() {}); !errors.Is(err, repository.ErrCorrupt) {
		t.Errorf("an image without its pack: %v, want damage", err)
	}
	if err := copyImage(func() { remove(whole) }); !errors.Is(err, repository.ErrNotFound) {
		t.Errorf("a removed image: %v, want that it is not found", err)
	}
}
