package stats_test

import (
	"bytes"
	"errors"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/stats"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// withImage creates a repository that has one base image.
func withImage(t *testing.T, fsys vfs.FS) (*repository.Repository, *baseimage.Image) {
	t.Helper()
	const size = 1 << 20
	r, err := repository.Create(t.Context(), repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
	must(t, err)
	data := bytes.NewReader(bytes.Repeat([]byte("x"), size))
	disk := repository.SectionOf(data, 0, size, extent.Of(extent.Extent{Len: size}))
	img, err := baseimage.Add(t.Context(), r, "base", disk, baseimage.AddOptions{})
	must(t, err)
	return r, img
}

// TestOf_LeavesOutAGuestThatIsReadInPart: a guest's memory is whole, but the tree of its disk is missing.
func TestOf_LeavesOutAGuestThatIsReadInPart(t *testing.T) {
	r, img := withImage(t, crashfs.New(1))
	guest := img.Manifest.Guests[0]
	memory, disk := guest.Objects[0], guest.Objects[0]
	memory.Kind, disk.Kind = manifest.KindMemory, manifest.KindDisk
	disk.ID[0]++
	guest.Objects = []manifest.Object{memory, disk}
	must(t, r.Commit(t.Context(), &manifest.Manifest{
		Cluster: "web", Epoch: 1, CreatedUnixNS: 1, Packs: img.Manifest.Packs, Guests: []manifest.Guest{guest},
	}))
	s, err := stats.Of(t.Context(), r, func(int, int) {})
	must(t, err)
	if c := s.Checkpoints[0]; !errors.Is(c.Err, repository.ErrCorrupt) || c.UniqueBytes != 0 || c.NonZeroBytes != 0 {
		t.Errorf("%+v, want damage, and no bytes", c)
	}
}

// TestOf_FailsIfAPackCannotBeRead: only a pack that is gone may be left out of the sums.
func TestOf_FailsIfAPackCannotBeRead(t *testing.T) {
	fsys := crashfs.New(1)
	r, err := repository.Create(t.Context(), repository.Config{FS: fsys, Dir: "/repo"})
	if err != nil {
		t.Fatal(err)
	}
	name := "/repo/packs/00/" + strings.Repeat("0", 32) + ".pack"
	if err := vfs.WriteFile(fsys, name, nil); err != nil {
		t.Fatal(err)
	}
	count := func() error {
		_, err := stats.Of(t.Context(), r, func(int, int) {})
		return err
	}
	if err := count(); err != nil {
		t.Fatalf("before the pack becomes unreadable: %v", err)
	}
	fsys.Inject(func(op crashfs.Op) error {
		if op.Kind == "stat" && op.Name == name {
			return syscall.EACCES
		}
		return nil
	})
	if err := count(); !errors.Is(err, syscall.EACCES) {
		t.Errorf("with a pack that cannot be read: %v, want EACCES", err)
	}
}
